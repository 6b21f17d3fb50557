package workload

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode"

	"golang.org/x/text/encoding"
	xunicode "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const (
	// traceBlock is the number of tokens per hash in a Mooncake trace.
	traceBlock = 512

	// traceRecord bounds the bytes of one request, so that an unclosed quote cannot pull the whole
	// file into memory. A request of a million tokens needs about 16 KiB.
	traceRecord = 4 << 20

	// traceTokens bounds a prompt. No model accepts this many tokens.
	traceTokens = 1 << 32

	// traceTitle bounds the lines searched for the header. Exports often start with a title.
	traceTitle = 20

	// traceBuffer is the size of the read buffer. The header must fit into it.
	traceBuffer = 64 << 10
)

// traceReader reads a Mooncake (JSON) or Azure (CSV) trace. The first character selects the format.
type traceReader struct {
	name    string
	file    *recordReader
	request func() (line int, r Request, err error) // reads the next request; line is 0 if err needs no line number

	// The previous request, valid once started is set.
	started bool
	last    time.Duration // its arrival
	line    int
}

// newTraceReader detects the format and skips to the first request. name appears in errors.
func newTraceReader(name string, r io.Reader) (*traceReader, error) {
	text := transform.NewReader(r, xunicode.BOMOverride(encoding.UTF8Validator))
	t := &traceReader{name: name, file: &recordReader{text: text}}
	t.file.next()
	lines := bufio.NewReaderSize(t.file, traceBuffer)
	first, err := firstCharacter(lines)
	if errors.Is(err, io.EOF) {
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

// firstCharacter peeks at the first non-space byte. It returns io.EOF if the first traceBuffer bytes
// have none.
func firstCharacter(r *bufio.Reader) (byte, error) {
	for n := 1; n <= traceBuffer; n++ {
		head, err := r.Peek(n)
		if err != nil {
			return 0, err
		}
		if !unicode.IsSpace(rune(head[n-1])) {
			return head[n-1], nil
		}
	}
	return 0, io.EOF
}

// Next returns the next request, or io.EOF after the last one. Other errors name the line and field.
func (t *traceReader) Next() (Request, error) {
	t.file.next()
	line, r, err := t.request()
	if err == io.EOF { // a wrapped EOF is a real error
		return Request{}, io.EOF
	}
	if err == nil && t.started && r.Arrival < t.last {
		err = fmt.Errorf("timestamp is %v before the previous request: sort the file by time", t.last-r.Arrival)
	}
	switch {
	case errors.Is(err, errRecordLong):
		err = fmt.Errorf("below line %d: %w", t.line, err)
	case err != nil && line > 0:
		err = fmt.Errorf("line %d: %w", line, err)
	}
	if err != nil {
		return Request{}, fmt.Errorf("%s: %w", t.name, err)
	}
	t.started, t.last, t.line = true, r.Arrival, line
	return r, nil
}

// markdownFence begins and ends a block of code in a page or a chat.
const markdownFence = "```"

var errFence = errors.New("got a Markdown code fence (" + markdownFence + "), want only the trace: remove the lines around it")

var errRecordLong = fmt.Errorf("one request takes more than %d bytes: is a quote or a bracket not closed?", traceRecord)

// recordReader limits the bytes read for each request to traceRecord.
type recordReader struct {
	text io.Reader
	left int
}

// next resets the limit for a new request.
func (r *recordReader) next() { r.left = traceRecord }

func (r *recordReader) Read(p []byte) (int, error) {
	if r.left == 0 {
		return 0, errRecordLong
	}
	n, err := r.text.Read(p[:min(len(p), r.left)])
	r.left -= n
	return n, err
}

// plainName normalizes a column name to lower-case letters and digits.
func plainName(name string) string {
	return strings.Map(func(c rune) rune {
		if unicode.IsLetter(c) || unicode.IsDigit(c) {
			return unicode.ToLower(c)
		}
		return -1
	}, name)
}
