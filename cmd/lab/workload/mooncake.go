package workload

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"
)

// mooncake reads objects of the form {"timestamp": ms, "input_length": n, "hash_ids": [...]}. The file
// is either a sequence of such objects or one array of them.
type mooncake struct {
	lines   *lineReader
	decoder *json.Decoder
	array   bool
	seen    map[uint64]bool // hashes of earlier blocks
}

func newMooncake(text io.Reader, array bool) (*mooncake, error) {
	lines := &lineReader{text: text, line: 1}
	m := &mooncake{lines: lines, decoder: json.NewDecoder(lines), array: array, seen: make(map[uint64]bool)}
	if array {
		if _, err := m.decoder.Token(); err != nil {
			return nil, err
		}
	}
	return m, nil
}

func (m *mooncake) request() (int, Request, error) {
	if !m.decoder.More() {
		return m.end()
	}
	var text json.RawMessage
	if err := m.decoder.Decode(&text); err != nil {
		return m.syntax(err)
	}
	line := m.lines.at(m.decoder.InputOffset() - int64(len(text)))
	r, err := m.parse(text)
	return line, r, err
}

// end returns io.EOF if the file ends properly after the last request.
func (m *mooncake) end() (int, Request, error) {
	if m.array {
		if _, err := m.decoder.Token(); errors.Is(err, io.EOF) { // the closing bracket is missing
			return m.syntax(io.ErrUnexpectedEOF)
		} else if err != nil {
			return m.syntax(err)
		}
		m.array = false
	}
	token, err := m.decoder.Token()
	if err == nil {
		return m.lines.at(m.decoder.InputOffset()), Request{}, fmt.Errorf("got %v after the last request, want the end of the file", token)
	}
	if errors.Is(err, io.EOF) {
		return 0, Request{}, io.EOF
	}
	return m.syntax(err)
}

// syntax returns a JSON syntax error with its line number. For I/O errors the line is 0.
func (m *mooncake) syntax(err error) (int, Request, error) {
	var wrong *json.SyntaxError
	if !errors.As(err, &wrong) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return 0, Request{}, err
	}
	truncated := errors.Is(err, io.ErrUnexpectedEOF) || err.Error() == "unexpected end of JSON input" // the latter is from More
	if truncated {
		err = errors.New("the file ends inside a request or the list of requests")
	}
	at := m.decoder.InputOffset()
	rest, _ := io.ReadAll(m.decoder.Buffered())                                                               // reading from memory cannot fail
	if next, hasComma := bytes.CutPrefix(bytes.TrimLeft(rest, " \t\r\n"), []byte(",")); m.array && hasComma { // the decoder stops before it
		at, rest = at+1, next
	}
	if errors.As(json.Unmarshal(rest, new(json.RawMessage)), &wrong) {
		fault := max(0, wrong.Offset-1)
		at += fault
		if !truncated {
			err = explainJSON(err, rest[:fault], rest[fault:], m.array)
		}
	}
	return m.lines.at(at), Request{}, err
}

func (m *mooncake) parse(text []byte) (Request, error) {
	var r struct {
		Timestamp scalar   `json:"timestamp"` // milliseconds
		Input     scalar   `json:"input_length"`
		Hashes    []scalar `json:"hash_ids"`
	}
	if err := json.Unmarshal(text, &r); err != nil || string(text) == "null" {
		var wrong *json.UnmarshalTypeError
		if errors.As(err, &wrong) && wrong.Field != "" {
			return Request{}, fmt.Errorf("%s is a %s, want a list of numbers", wrong.Field, wrong.Value)
		}
		return Request{}, fmt.Errorf("got %.60q, want an object such as %s", text, `{"timestamp": 0, "input_length": 6758}`)
	}
	if err := cmp.Or(r.Timestamp.required("timestamp"), r.Input.required("input_length")); err != nil {
		return Request{}, err
	}
	at, err := strconv.ParseFloat(string(r.Timestamp), 64)
	if err != nil || !(at >= 0 && at <= 1e12) {
		return Request{}, fmt.Errorf("timestamp is %.40q, want 0 to 1e12 milliseconds", r.Timestamp)
	}
	tokens, err := tokenCount(string(r.Input), true)
	if err != nil {
		return Request{}, fmt.Errorf("input_length %w", err)
	}
	if want := (tokens + traceBlock - 1) / traceBlock; len(r.Hashes) > 0 && uint64(len(r.Hashes)) != want {
		return Request{}, fmt.Errorf("hash_ids has %d entries, want %d for an input_length of %d", len(r.Hashes), want, tokens)
	}
	known, err := m.known(r.Hashes)
	if err != nil {
		return Request{}, err
	}
	return Request{
		Arrival: time.Duration(at * float64(time.Millisecond)),
		Tokens:  tokens, Prefix: min(tokens, known*traceBlock),
	}, nil
}

// known records the hashes, and returns how many leading ones were seen before.
func (m *mooncake) known(hashes []scalar) (uint64, error) {
	known := uint64(0)
	for i, text := range hashes {
		hash, err := wholeNumber(string(text), true)
		if err != nil {
			return 0, fmt.Errorf("entry %d of hash_ids %w", i+1, err)
		}
		if known == uint64(i) && m.seen[hash] {
			known++
		}
		m.seen[hash] = true
	}
	return known, nil
}

// scalar is the text of a JSON number, which may be quoted.
type scalar string

func (s *scalar) UnmarshalJSON(text []byte) error {
	if len(text) > 0 && text[0] == '"' {
		return json.Unmarshal(text, (*string)(s))
	}
	*s = scalar(text)
	return nil
}

// required returns an error if the field has no value.
func (s scalar) required(field string) error {
	switch s {
	case "":
		return fmt.Errorf("%s is missing or empty", field)
	case "null":
		return fmt.Errorf("%s is null, want a number: fill it in, or remove the request", field)
	}
	return nil
}

// lineReader wraps a reader and maps byte offsets to line numbers.
type lineReader struct {
	text io.Reader
	read int64   // bytes read so far
	ends []int64 // offsets of the newlines after the last queried offset
	line int     // line of the last queried offset
}

func (r *lineReader) Read(p []byte) (int, error) {
	n, err := r.text.Read(p)
	for i, b := range p[:n] {
		if b == '\n' {
			r.ends = append(r.ends, r.read+int64(i))
		}
	}
	r.read += int64(n)
	return n, err
}

// at returns the line that contains offset. Successive offsets must not decrease.
func (r *lineReader) at(offset int64) int {
	n := 0
	for n < len(r.ends) && r.ends[n] < offset {
		n++
	}
	r.ends, r.line = r.ends[n:], r.line+n
	return r.line
}
