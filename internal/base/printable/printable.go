// Package printable escapes the characters that could forge a line, control a terminal or reorder its text.
package printable

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"
)

// Text escapes them as Go does.
func Text(text string) string {
	var b strings.Builder
	for _, r := range text {
		if unicode.IsGraphic(r) {
			b.WriteRune(r)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return b.String()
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
