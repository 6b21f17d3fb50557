package workload

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// dateOrder is the order of day and month in a file's numeric dates.
type dateOrder int

const (
	orderUnknown dateOrder = iota
	dayFirst
	monthFirst
)

// timeWanted is the example shown in error messages.
const timeWanted = "such as 2023-11-16 18:17:03.979"

var (
	// clock matches the time of day at the end of a text, with its zone.
	clock = regexp.MustCompile(`(?i)[ T,]\s*(\d{1,2}):(\d{2}):(\d{2})(?:[.,](\d{1,12}))?\s*([ap]\.?m\.?)?\s*(z|utc|gmt|(?:utc|gmt)?[+-]\d{2}(?::?\d{2})?)?$`)

	// cutClock matches times that a spreadsheet has truncated to their display format: "17:04.0", or a
	// time without seconds.
	cutClock = regexp.MustCompile(`^\d{1,2}:\d{2}\.\d$|[ T]\d{1,2}:\d{2}(?:\s*[APap][Mm])?$`)

	dateSeparator = regexp.MustCompile(`[-/., ]+`)
)

// parseTime parses a date with a time of day. order is the date order seen in the file so far, and
// parseTime returns the updated order.
func parseTime(text string, order dateOrder) (time.Time, dateOrder, error) {
	s := strings.TrimSpace(text)
	m := clock.FindStringSubmatch(s)
	if m == nil {
		if cutClock.MatchString(s) {
			return time.Time{}, order, fmt.Errorf("is %q, which lacks hours or seconds: in the spreadsheet, give the column the format yyyy-mm-dd hh:mm:ss.000 and save it again", s)
		}
		return time.Time{}, order, fmt.Errorf("is %.40q, want a date and time %s", text, timeWanted)
	}
	year, month, day, order, err := parseDate(strings.TrimSuffix(s, m[0]), order)
	if err != nil {
		return time.Time{}, order, fmt.Errorf("is %q: %w", s, err)
	}
	hour, minute, second := decimal(m[1]), decimal(m[2]), decimal(m[3])
	nanos := decimal((m[4] + "000000000")[:9])
	if half := strings.ToLower(m[5]); half != "" {
		if hour < 1 || hour > 12 {
			return time.Time{}, order, fmt.Errorf("is %q: got hour %d with %s, want 1 to 12", s, hour, m[5])
		}
		if hour %= 12; half[0] == 'p' {
			hour += 12
		}
	}
	t := time.Date(year, time.Month(month), day, hour, minute, second, nanos, time.FixedZone("", zoneSeconds(m[6])))
	if t.Day() != day || t.Hour() != hour || t.Minute() != minute || t.Second() != second {
		return time.Time{}, order, fmt.Errorf("is %q, and there is no such day or time, want one %s", s, timeWanted)
	}
	return t, order, nil
}

// parseDate parses a date whose month is a number or an English name.
func parseDate(text string, order dateOrder) (year, month, day int, _ dateOrder, err error) {
	var parts []string
	for _, part := range dateSeparator.Split(strings.TrimSpace(text), -1) {
		switch m := monthNumber(part); {
		case m != 0 && month == 0:
			month = m
		case part != "" && !isWeekday(part):
			parts = append(parts, part)
		}
	}
	for _, part := range parts {
		if onlyDigits(part) != part || len(part) != 4 && len(part) > 2 {
			return 0, 0, 0, order, fmt.Errorf("got %q in the date, want a date %s", part, timeWanted)
		}
	}
	wanted := 3
	if month != 0 {
		wanted = 2
	}
	yearFirst := len(parts) == wanted && len(parts[0]) == 4
	if len(parts) != wanted || yearFirst == (len(parts[wanted-1]) == 4) {
		return 0, 0, 0, order, fmt.Errorf("want a day, a month and a year of four digits, %s", timeWanted)
	}
	switch {
	case month != 0 && yearFirst:
		return decimal(parts[0]), month, decimal(parts[1]), order, nil
	case month != 0:
		return decimal(parts[1]), month, decimal(parts[0]), order, nil
	case yearFirst:
		year, month, day = decimal(parts[0]), decimal(parts[1]), decimal(parts[2])
	default:
		year = decimal(parts[2])
		month, day, order, err = monthAndDay(decimal(parts[0]), decimal(parts[1]), strings.Contains(text, "."), order)
	}
	if err == nil && (month < 1 || month > 12) {
		err = fmt.Errorf("got month %d, want 1 to 12", month)
	}
	return year, month, day, order, err
}

// monthAndDay decides which of a and b is the month. If points is set, the date has dots, as in
// 16.11.2023, and the day comes first. Otherwise a number above 12 is the day. If there is no such
// number, the order of the file's earlier dates applies.
func monthAndDay(a, b int, points bool, order dateOrder) (month, day int, _ dateOrder, err error) {
	known := order
	switch {
	case points || a > 12:
		known = dayFirst
	case b > 12:
		known = monthFirst
	}
	switch {
	case order != orderUnknown && known != order:
		return 0, 0, order, fmt.Errorf("earlier lines use the opposite order of day and month: write all as year-month-day")
	case known == monthFirst:
		return a, b, known, nil
	case known == dayFirst || a == b:
		return b, a, known, nil
	}
	return 0, 0, order, fmt.Errorf("the order of day and month is ambiguous: write the year first, %s", timeWanted)
}

// monthNumber returns 1 to 12 for an English month name or its abbreviation, and 0 otherwise.
func monthNumber(text string) int {
	for m := time.January; m <= time.December; m++ {
		if isShort(text, m.String()) {
			return int(m)
		}
	}
	return 0
}

func isWeekday(text string) bool {
	for d := time.Sunday; d <= time.Saturday; d++ {
		if isShort(text, d.String()) {
			return true
		}
	}
	return false
}

// isShort reports whether text has at least three letters and is a prefix of name, ignoring case.
func isShort(text, name string) bool {
	return len(text) >= 3 && len(text) <= len(name) && strings.EqualFold(text, name[:len(text)])
}

// zoneSeconds returns the offset of a zone such as +05:30, +0530 or UTC+05. No zone means UTC.
func zoneSeconds(zone string) int {
	digits := onlyDigits(zone)
	if digits == "" {
		return 0
	}
	seconds := decimal(digits[:2])*3600 + decimal((digits + "00")[2:4])*60
	if strings.Contains(zone, "-") {
		return -seconds
	}
	return seconds
}

// decimal converts a string that is known to hold only digits.
func decimal(digits string) int {
	n, _ := strconv.Atoi(digits) // at most 12 digits
	return n
}
