package workload

import (
	"bufio"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

const azureHeader = "TIMESTAMP,ContextTokens,GeneratedTokens"

// errLoneCR refuses lines that a CR alone separates. Package csv takes them for one line, which would lose requests.
var errLoneCR = errors.New("got a carriage return within a line, want UTF-8 text whose lines end in LF or CR LF")

// hasLoneCR reports whether a CR stands between other characters of a line or a field.
func hasLoneCR(text string) bool { return strings.ContainsRune(strings.TrimSpace(text), '\r') }

// azure reads the TIMESTAMP and ContextTokens columns of a CSV file, in any column order. It also
// validates GeneratedTokens, to detect rows whose fields are shifted.
type azure struct {
	rows    *csv.Reader
	title   int // number of lines up to and including the header
	columns azureColumns
	began   bool      // the first request was read
	begin   time.Time // time of the first request
	order   dateOrder
}

// azureColumns describes the header.
type azureColumns struct {
	separator         rune
	count             int
	at, input, output int // column indexes; output is -1 if that column is absent
}

// newAzure consumes the input up to and including the header.
func newAzure(text *bufio.Reader) (*azure, error) {
	first, firstLine := "", 0 // the first non-empty line, for the error message
	for line := 1; line <= traceTitle; line++ {
		b, err := text.ReadSlice('\n')
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, bufio.ErrBufferFull) {
			return nil, err
		}
		if first == "" {
			first, firstLine = strings.TrimSpace(string(b)), line
		}
		columns, wrong := findColumns(string(b))
		if wrong != nil {
			return nil, fmt.Errorf("line %d: %w", line, wrong)
		}
		if columns.count > 0 && hasLoneCR(string(b)) {
			return nil, fmt.Errorf("line %d: %w", line, errLoneCR)
		}
		if columns.count > 0 {
			return &azure{rows: columns.reader(text), title: line, columns: columns}, nil
		}
		if err != nil {
			break
		}
	}
	if strings.HasPrefix(first, markdownFence) {
		return nil, fmt.Errorf("line %d: %w", firstLine, errFence)
	}
	return nil, fmt.Errorf("line %d begins with %.60q, want the JSON objects of a Mooncake trace, or the column names %s of an Azure trace in one of the first %d lines",
		firstLine, first, azureHeader, traceTitle)
}

// findColumns parses line as a header, trying each separator in turn. If the line is not a header, the
// returned count is 0.
func findColumns(line string) (azureColumns, error) {
	for _, separator := range ",;\t|" {
		c := azureColumns{separator: separator}
		names, err := c.reader(strings.NewReader(line)).Read()
		if err != nil {
			continue
		}
		for i, name := range names {
			names[i] = plainName(name)
		}
		position := func(name string) int { return slices.Index(names, plainName(name)) }
		c.count, c.at, c.input, c.output = len(names), position("TIMESTAMP"), position("ContextTokens"), position("GeneratedTokens")
		if c.at < 0 || c.input < 0 {
			continue
		}
		for _, i := range []int{c.at, c.input} {
			if slices.Contains(names[i+1:], names[i]) {
				return c, fmt.Errorf("two columns have the name %s: remove one", names[i])
			}
		}
		return c, nil
	}
	return azureColumns{}, nil
}

func (c azureColumns) reader(text io.Reader) *csv.Reader {
	r := csv.NewReader(text)
	r.Comma = c.separator
	r.FieldsPerRecord = -1
	r.ReuseRecord = true
	r.TrimLeadingSpace = c.separator != '\t' // trimming tabs would swallow empty fields
	return r
}

func (a *azure) request() (int, Request, error) {
	for {
		row, err := a.rows.Read()
		var wrong *csv.ParseError
		if errors.As(err, &wrong) {
			return a.title + wrong.StartLine, Request{}, wrong.Err
		}
		if err != nil {
			return 0, Request{}, err
		}
		n, _ := a.rows.FieldPos(0)
		line := a.title + n
		for i := range row {
			row[i] = strings.TrimSpace(row[i])
		}
		if strings.Join(row, "") == "" {
			continue
		}
		if slices.ContainsFunc(row, hasLoneCR) {
			return line, Request{}, errLoneCR
		}
		if strings.HasPrefix(row[0], markdownFence) {
			return line, Request{}, errFence
		}
		if !a.began {
			units, err := a.columns.areUnits(row)
			if err != nil {
				return line, Request{}, err
			}
			if units {
				continue
			}
		}
		r, err := a.parse(row)
		return line, r, err
	}
}

// areUnits reports whether row holds units instead of data. A unit other than tokens is an error,
// because the counts would be misread.
func (c azureColumns) areUnits(row []string) (bool, error) {
	if len(row) > c.count || len(row) <= max(c.at, c.input) || onlyDigits(row[c.at]+row[c.input]) != "" {
		return false, nil
	}
	unit := plainName(row[c.input])
	if !slices.Contains([]string{"", "token", "tokens", "count", "number"}, unit) {
		return false, fmt.Errorf("ContextTokens is %q, want a number, or tokens as the unit", row[c.input])
	}
	return true, nil
}

func (a *azure) parse(row []string) (Request, error) {
	c := a.columns
	for len(row) > c.count && row[len(row)-1] == "" {
		row = row[:len(row)-1]
	}
	if len(row) <= max(c.at, c.input, c.output) {
		return Request{}, fmt.Errorf("got %d fields, want %d as in the header: the line that begins with %.40q is cut off, or is no request", len(row), c.count, row[0])
	}
	if len(row) > c.count {
		return Request{}, fmt.Errorf("got %d fields, want %d as in the header: text that contains %q has to be in quotes", len(row), c.count, c.separator)
	}
	at, order, err := parseTime(row[c.at], a.order)
	if err != nil {
		return Request{}, fmt.Errorf("TIMESTAMP %w", err)
	}
	commas := c.separator == ',' // a file with another separator may use decimal commas
	tokens, err := tokenCount(row[c.input], commas)
	if err != nil {
		return Request{}, fmt.Errorf("ContextTokens %w", err)
	}
	if c.output >= 0 && row[c.output] != "" {
		if _, err := wholeNumber(row[c.output], commas); err != nil {
			return Request{}, fmt.Errorf("GeneratedTokens %w", err)
		}
	}
	if !a.began {
		a.began, a.begin = true, at
	}
	a.order = order
	return Request{Arrival: at.Sub(a.begin), Tokens: tokens}, nil
}
