// Package report computes and formats the figures and tables that the kvferry program prints.
package report

import (
	"fmt"
	"strings"
	"time"
	"unicode/utf8"
)

// Table is a list of rows. The first row is the header.
type Table [][]string

// Add appends a row. Each cell is formatted with fmt.Sprint.
func (t *Table) Add(cells ...any) {
	row := make([]string, len(cells))
	for i, cell := range cells {
		row[i] = fmt.Sprint(cell)
	}
	*t = append(*t, row)
}

// Text returns the table with indent before each line. The first column is aligned to the left
// and all others to the right, which text/tabwriter cannot do.
func (t Table) Text(indent string) (text string) {
	widths := make([]int, len(t[0]))
	for _, row := range t {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	for _, row := range t {
		line := fmt.Sprintf("%s%-*s", indent, widths[0], row[0])
		for i := 1; i < len(row); i++ {
			line += fmt.Sprintf("  %*s", widths[i], row[i])
		}
		text += strings.TrimRight(line, " ") + "\n"
	}
	return text
}

// Bytes formats a size with a binary unit, such as "1.5 MiB".
func Bytes(n uint64) string {
	if n < 1<<10 {
		return fmt.Sprintf("%d B", n)
	}
	v := float64(n) / (1 << 10)
	for _, unit := range []string{"KiB", "MiB", "GiB"} {
		if v < 999.5 {
			return fmt.Sprintf("%.3g %s", v, unit)
		}
		v /= 1 << 10
	}
	return fmt.Sprintf("%.4g TiB", v)
}

// Grouped formats n with thousands separators.
func Grouped(n uint64) string {
	s := fmt.Sprint(n)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// Digits formats v with about three significant digits.
func Digits(v float64) string {
	switch {
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	case v >= 10:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.2f", v)
}

// Percentile returns the nearest-rank percentile, or 0 for an empty list.
func Percentile(sorted []time.Duration, percent int) time.Duration {
	if len(sorted) == 0 {
		return 0
	}
	return sorted[(len(sorted)*percent+99)/100-1]
}

// Ratio returns a/b, or 0 if b is 0.
func Ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}

// Micros converts d to microseconds.
func Micros(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }

// Millis converts d to milliseconds.
func Millis(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// Count formats a number with its noun, such as "1 round" or "3 rounds".
func Count(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// Each calls figure on each round and returns the results in order.
func Each[T any](rounds []T, figure func(T) float64) (all []float64) {
	for _, r := range rounds {
		all = append(all, figure(r))
	}
	return all
}
