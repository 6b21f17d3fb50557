package ctl

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kvferry/internal/printable"
)

const (
	gutter    = "  "
	underRow  = "    "
	emptyCell = "-"
)

// table is a list of rows, of which the first is the header. The last column is free text. A column
// whose header ends in "?" is optional.
type table [][]string

func newTable(header ...string) *table { return &table{header} }

func (t *table) add(cells ...any) {
	row := make([]string, len(cells))
	for i, cell := range cells {
		row[i] = printable.Text(fmt.Sprint(cell))
	}
	*t = append(*t, row)
}

// drop removes a column.
func (t table) drop(title string) {
	at := slices.Index(t[0], title)
	for i, row := range t {
		t[i] = slices.Delete(row, at, at+1)
	}
}

// layout holds the width and position of a table's columns. The last column gets the remaining width.
type layout struct {
	widths       []int
	shown, below []int // indexes of the columns in the row, and of those on a line below it
	free         int   // the width that remains for the last column
}

// fit lays a table out without cutting a cell. It first leaves out optional columns, and then moves
// columns below their row, both from the right.
func (t table) fit(width int) layout {
	l := layout{widths: make([]int, len(t[0])), free: width}
	for i, title := range t[0] {
		l.widths[i] = len(strings.TrimSuffix(title, "?"))
		for _, row := range t[1:] {
			l.widths[i] = max(l.widths[i], columnsOf(row[i]))
		}
		if i < len(t[0])-1 {
			l.shown, l.free = append(l.shown, i), l.free-l.widths[i]-len(gutter)
		}
	}
	for _, optional := range []bool{true, false} {
		for at := len(l.shown) - 1; at > 0 && l.free+len(gutter) < 0; at-- {
			if i := l.shown[at]; strings.HasSuffix(t[0][i], "?") == optional {
				l.shown, l.free = slices.Delete(l.shown, at, at+1), l.free+l.widths[i]+len(gutter)
				if !optional {
					l.below = slices.Insert(l.below, 0, i)
				}
			}
		}
	}
	return l
}

// table adds a table, or a sentence if it has no rows.
func (s *screen) table(t *table, ifEmpty string) {
	rows := (*t)[1:]
	if len(rows) == 0 {
		s.hang("", ifEmpty)
		return
	}
	l, last := t.fit(s.width), len(rows[0])-1
	beside := l.free >= min(noteColumnsLeast, l.widths[last])
	line := func(row []string) {
		var cells, note string
		for _, i := range l.shown {
			cells += pad(cmp.Or(row[i], emptyCell), l.widths[i]) + gutter
		}
		if beside {
			note = row[last]
		}
		s.hang(cells, note)
	}
	var header []string
	for _, title := range (*t)[0] {
		header = append(header, strings.TrimSuffix(title, "?"))
	}
	if !slices.ContainsFunc(rows, func(row []string) bool { return row[last] != "" }) {
		header[last] = ""
	}
	line(header)
	for _, row := range rows {
		line(row)
		var moved []string
		for _, i := range l.below {
			moved = append(moved, strings.ToLower(header[i])+": "+cmp.Or(row[i], emptyCell))
		}
		if len(moved) > 0 {
			s.hang(underRow, strings.Join(moved, ", "))
		}
		if !beside && row[last] != "" {
			s.hang(underRow, row[last])
		}
	}
}

// joinDistinct joins the texts that are not empty, each once.
func joinDistinct(separator string, texts ...string) string {
	var distinct []string
	for _, text := range texts {
		if text != "" && !slices.Contains(distinct, text) {
			distinct = append(distinct, text)
		}
	}
	return strings.Join(distinct, separator)
}

// prefixed returns prefix+text, or "" if text is empty.
func prefixed(prefix, text string) string {
	if text == "" {
		return ""
	}
	return prefix + text
}
