package ctl

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"os"
	"strconv"
	"strings"
	"unicode"

	"golang.org/x/term"
	"golang.org/x/text/width"

	"kvferry/internal/printable"
)

// screen collects lines of output. All text passes through printable.Text on its way in.
type screen struct {
	width  int
	height int // 0 unless the output is a terminal
	lines  []string
}

// newScreen returns a screen that is as wide as $COLUMNS or the terminal. Unless $COLUMNS is set,
// output to a pipe is not wrapped, so that grep finds whole rows.
func newScreen(w io.Writer) *screen {
	s := &screen{width: math.MaxInt32}
	if file, ok := w.(*os.File); ok {
		if columns, rows, err := term.GetSize(int(file.Fd())); err == nil && columns > 0 {
			s.width, s.height = columns, rows
		}
	}
	if columns, err := strconv.Atoi(os.Getenv("COLUMNS")); err == nil && columns > 0 {
		s.width = columns
	}
	return s
}

// printf adds a wrapped paragraph.
func (s *screen) printf(format string, args ...any) { s.hang("", fmt.Sprintf(format, args...)) }

// hang adds a label and wraps text to the right of it. It never splits a word, so IDs can be copied.
func (s *screen) hang(label, text string) {
	line := printable.Text(label)
	indent := columnsOf(line)
	for i, word := range strings.Fields(printable.Text(text)) {
		if columnsOf(line)+columnsOf(word) > s.width {
			if i > 0 || strings.TrimSpace(line) != "" {
				s.lines = append(s.lines, strings.TrimRight(line, " "))
			}
			line = pad("", min(indent, s.width-columnsOf(word)))
		}
		line += word + " "
	}
	s.lines = append(s.lines, strings.TrimRight(line, " "))
}

// gap separates what follows from any earlier lines.
func (s *screen) gap() {
	if n := len(s.lines); n > 0 && s.lines[n-1] != "" {
		s.lines = append(s.lines, "")
	}
}

// flush writes the lines and forgets them.
func (s *screen) flush(w io.Writer) error {
	_, err := io.WriteString(w, strings.Join(append(s.lines, ""), "\n"))
	s.lines = nil
	return err
}

// writeJSON writes v, on one line if indent is empty.
func writeJSON(w io.Writer, v any, indent string) error {
	var raw bytes.Buffer
	e := json.NewEncoder(&raw)
	e.SetEscapeHTML(false)
	e.SetIndent("", indent)
	if err := e.Encode(v); err != nil {
		return err
	}
	_, err := w.Write(printable.JSON(raw.Bytes()))
	return err
}

// columnsOf returns how many columns of a terminal text takes.
func columnsOf(text string) (n int) {
	for _, r := range text {
		if kind := width.LookupRune(r).Kind(); kind == width.EastAsianWide || kind == width.EastAsianFullwidth {
			n += 2
		} else if !unicode.Is(unicode.Mn, r) {
			n++
		}
	}
	return n
}

func pad(text string, columns int) string {
	return text + strings.Repeat(" ", max(0, columns-columnsOf(text)))
}

// duration formats seconds with about three digits.
func duration(seconds float64) string {
	switch whole := int(seconds); {
	case seconds < 0.0009995:
		return fmt.Sprintf("%.0fus", max(0, seconds)*1e6)
	case seconds < 0.9995:
		return fmt.Sprintf("%.3gms", seconds*1e3)
	case whole < 60:
		return fmt.Sprintf("%.3gs", seconds)
	case whole < 3600:
		return fmt.Sprintf("%dm%02ds", whole/60, whole%60)
	case whole < 86400:
		return fmt.Sprintf("%dh%02dm", whole/3600, whole/60%60)
	default:
		return fmt.Sprintf("%dd%02dh", whole/86400, whole/3600%24)
	}
}
