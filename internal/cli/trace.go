package cli

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode"

	"kvferry/internal/textfile"
)

// traced is one request of a trace or of a made workload.
type traced struct {
	arrival time.Duration // since the trace began
	tokens  uint64        // of the prompt; at least 1
	prefix  uint64        // of them, those that earlier requests had too; at most tokens
}

const (
	// traceBlock is the tokens that one hash of a Mooncake trace stands for.
	traceBlock = 512

	// traceRecord bounds the text of one request: a million tokens have two
	// thousand hashes, some 16 KiB. Without a bound a quote that is never closed
	// would take the rest of the file into memory.
	traceRecord = 4 << 20

	// traceTokens bounds a prompt: more than any model takes.
	traceTokens = 1 << 32

	// traceTitle is how many lines may stand above the column names: a title and
	// the details of an export take a few.
	traceTitle = 20

	// traceBuffer is what is read at once. The column names fit into it.
	traceBuffer = 64 << 10
)

// traceReader reads the requests of a trace one by one: the JSON of Mooncake or
// the CSV of Azure, whichever the first character says.
type traceReader struct {
	name    string
	file    *recordReader
	request func() (line int, r traced, err error) // the next one, or io.EOF; line 0 if err is not of a line, or names it

	// Of the request before, if there was one.
	any  bool
	last time.Duration // its arrival
	line int
}

// newTraceReader reads up to the first request. name is for errors.
func newTraceReader(name string, r io.Reader) (*traceReader, error) {
	t := &traceReader{name: name, file: &recordReader{text: textfile.NewReader(r)}}
	t.file.next()
	lines := bufio.NewReaderSize(t.file, traceBuffer)
	first, err := firstCharacter(lines)
	if err == nil && first == 0 {
		err = errors.New("the file is empty")
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if first == '{' || first == '[' {
		m, err := newMooncake(lines, first == '[')
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		t.request = m.request
		return t, nil
	}
	a, err := newAzure(lines)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	t.request = a.request
	return t, nil
}

// firstCharacter returns the first byte that is no space, and takes nothing. It
// is 0 if there is none in a buffer.
func firstCharacter(r *bufio.Reader) (byte, error) {
	for n := 1; n <= traceBuffer; n++ {
		head, err := r.Peek(n)
		if errors.Is(err, io.EOF) {
			return 0, nil
		}
		if err != nil {
			return 0, err
		}
		if !unicode.IsSpace(rune(head[n-1])) {
			return head[n-1], nil
		}
	}
	return 0, nil
}

// Next returns the next request, or io.EOF after the last one. Another error
// names the line and the field.
func (t *traceReader) Next() (traced, error) {
	t.file.next()
	line, r, err := t.request()
	if err == io.EOF { // not io.ErrUnexpectedEOF, nor one that says where
		return traced{}, io.EOF
	}
	if err == nil && t.any && r.arrival < t.last {
		err = fmt.Errorf("timestamp is %v before that of the request above: sort the file by time", t.last-r.arrival)
	}
	switch {
	case errors.Is(err, errRecordLong):
		err = fmt.Errorf("below line %d: %w", t.line, err)
	case err != nil && line > 0:
		err = fmt.Errorf("line %d: %w", line, err)
	}
	if err != nil {
		return traced{}, fmt.Errorf("%s: %w", t.name, err)
	}
	t.any, t.last, t.line = true, r.arrival, line
	return r, nil
}

// errRecordLong is for a request of more than traceRecord bytes.
var errRecordLong = fmt.Errorf("one request takes more than %d bytes: is a quote or a bracket not closed?", traceRecord)

// recordReader passes a text on, and gives each request at most traceRecord bytes
// of it.
type recordReader struct {
	text io.Reader
	left int
}

// next begins another request.
func (r *recordReader) next() { r.left = traceRecord }

func (r *recordReader) Read(p []byte) (int, error) {
	if r.left == 0 {
		return 0, errRecordLong
	}
	n, err := r.text.Read(p[:min(len(p), r.left)])
	r.left -= n
	return n, err
}

// plainName returns a column name without what people change: letter case,
// spaces and underscores.
func plainName(name string) string {
	return strings.Map(func(c rune) rune {
		if unicode.IsLetter(c) || unicode.IsDigit(c) {
			return unicode.ToLower(c)
		}
		return -1
	}, name)
}
