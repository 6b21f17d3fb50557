package workload

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// tokenCount parses a prompt length. The caller prefixes an error with the field name.
func tokenCount(text string, commas bool) (uint64, error) {
	n, err := wholeNumber(text, commas)
	if err == nil && (n < 1 || n > traceTokens) {
		err = fmt.Errorf("is %d, want 1 to %d", n, uint64(traceTokens))
	}
	return n, err
}

var (
	// inThousands matches a number with thousands separators, but not a fraction such as 0,512.
	inThousands = regexp.MustCompile(`^[1-9]\d{0,2}(?:,\d{3})+$|^[1-9]\d{0,2}(?:\.\d{3})+$|^[1-9]\d{0,2}(?:['’]\d{3})+$|^[1-9]\d{0,2}(?:[ \x{a0}\x{202f}\x{2009}]\d{3})+$`)
	// wholeFraction matches a number with a zero fraction, such as 16.0.
	wholeFraction = regexp.MustCompile(`^(\d+)[.,]0+$`)
	exponent      = regexp.MustCompile(`^\d(?:\.(\d+))?[eE]\+?(\d{1,2})$`)
)

// wholeNumber parses the forms that programs and spreadsheets write: "1024", "1,024", "1 024",
// "1024.0" and "1.024e3".
//
// It rejects ambiguous forms. "1.024" is a fraction in some locales and a whole number in others.
// "1,024" is ambiguous in the same way, unless `commas` is true, which means that a comma separates
// thousands. "1.02E+03" may have been rounded.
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
