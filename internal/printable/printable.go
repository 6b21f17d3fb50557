// Package printable escapes the characters that could forge a line, control a terminal or reorder its text.
package printable

import (
	"bytes"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
)

// Text escapes them as Go does.
func Text(text string) string { return escape(text, unicode.IsGraphic) }

func escape(text string, keeps func(rune) bool) string {
	var b strings.Builder
	for _, r := range text {
		if keeps(r) {
			b.WriteRune(r)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return b.String()
}

// Lines is Text, but keeps line breaks and tabs. It is for output whose parts are no longer known.
func Lines(text string) string {
	return escape(text, func(r rune) bool { return unicode.IsGraphic(r) || r == '\n' || r == '\t' })
}

// LinesTo returns a writer that applies Lines. No write may end within a character.
func LinesTo(w io.Writer) io.Writer {
	return writer{w, func(text []byte) []byte { return []byte(Lines(string(text))) }}
}

// JSONTo returns a writer that applies JSON. No write may end within a character.
func JSONTo(w io.Writer) io.Writer { return writer{w, JSON} }

type writer struct {
	to     io.Writer
	escape func([]byte) []byte
}

func (w writer) Write(text []byte) (int, error) {
	if _, err := w.to.Write(w.escape(text)); err != nil {
		return 0, err
	}
	return len(text), nil
}

// JSON escapes those that an encoder of JSON has passed through. The values stay the same.
func JSON(encoded []byte) []byte {
	if !bytes.ContainsFunc(encoded, passedThrough) {
		return encoded
	}
	var safe []byte
	for _, r := range string(encoded) {
		if !passedThrough(r) {
			safe = append(safe, string(r)...)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			safe = fmt.Appendf(safe, `\u%04x`, unit)
		}
	}
	return safe
}

// passedThrough leaves out the characters below the space. JSON escapes them within strings, and between values they are its layout.
func passedThrough(r rune) bool { return r > '~' && !unicode.IsGraphic(r) }
