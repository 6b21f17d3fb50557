package cli

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// tokenCount reads the tokens of a prompt. An error says what the text is.
func tokenCount(text string, commas bool) (uint64, error) {
	n, err := wholeNumber(text, commas)
	if err == nil && (n < 1 || n > traceTokens) {
		err = fmt.Errorf("is %d, want 1 to %d", n, uint64(traceTokens))
	}
	return n, err
}

var (
	// inThousands is a number in groups of three digits. 0,512 is a fraction.
	inThousands = regexp.MustCompile(`^[1-9]\d{0,2}(?:,\d{3})+$|^[1-9]\d{0,2}(?:\.\d{3})+$|^[1-9]\d{0,2}(?:['’]\d{3})+$|^[1-9]\d{0,2}(?:[ \x{a0}\x{202f}\x{2009}]\d{3})+$`)
	// wholeFraction is a number whose digits behind the point are zeros.
	wholeFraction = regexp.MustCompile(`^(\d+)[.,]0+$`)
	exponent      = regexp.MustCompile(`^\d(?:\.(\d+))?[eE]\+?(\d{1,2})$`)
)

// wholeNumber reads a whole number as programs and spreadsheets write it: 1024,
// 1,024, 1 024, 1024.0 or 1.024e3. One point before three digits is a thousand in
// some countries and a fraction in others, so it is refused; a comma there, too,
// but where commas is set, because the file uses them for thousands. So is a number
// with fewer digits than its exponent asks for: spreadsheets write 1.02E+03 for 1,024.
func wholeNumber(text string, commas bool) (uint64, error) {
	s := strings.TrimSpace(text)
	if n, err := strconv.ParseUint(s, 10, 64); err == nil {
		return n, nil
	}
	if inThousands.MatchString(s) {
		digits := onlyDigits(s)
		if strings.Count(s, ".") == 1 || strings.Count(s, ",") == 1 && !commas {
			return 0, fmt.Errorf("is %q, which may be %s or a fraction: write it without a separator", s, digits)
		}
		s = digits
	} else if m := wholeFraction.FindStringSubmatch(s); m != nil {
		s = m[1]
	} else if m := exponent.FindStringSubmatch(s); m != nil {
		if power, _ := strconv.Atoi(m[2]); len(m[1]) < power {
			return 0, fmt.Errorf("is %q, which may be rounded: write all its digits", s)
		}
		if f, err := strconv.ParseFloat(s, 64); err == nil && f < 1<<53 && f == float64(uint64(f)) {
			return uint64(f), nil
		}
	}
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("is %.40q, want a whole number", text)
	}
	return n, nil
}

func onlyDigits(s string) string {
	return strings.Map(func(c rune) rune {
		if c >= '0' && c <= '9' {
			return c
		}
		return -1
	}, s)
}
