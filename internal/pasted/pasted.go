// Package pasted explains the faults that a YAML file gets when it is copied from a page or a chat.
package pasted

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Want is what a file should look like.
const Want = `want "key: value" lines`

// Advice names the likely cause of a syntax error in a file, or returns "". The parser's own message rarely does.
func Advice(file []byte) string {
	decoded, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), file) // the parser reports a wrong encoding
	text := regexp.MustCompile(`\r\n?`).ReplaceAll(decoded, []byte("\n"))
	isJSON := bytes.HasPrefix(bytes.TrimSpace(text), []byte("{"))
	for _, cause := range []struct {
		pattern, advice string
		applies         bool
	}{
		{"^```", "has a Markdown fence", true},
		{`^ *\t`, "is indented with a tab", !isJSON},
		{`^[^#\n]*\x{a0}`, "has a no-break space", true},
		{`^[^#"'\n]*\]:\d`, `needs quotes around an address such as "[::1]:7946"`, true},
	} {
		if at := regexp.MustCompile("(?m)" + cause.pattern).FindIndex(text); at != nil && cause.applies {
			return fmt.Sprintf("%s, but line %d %s", Want, 1+bytes.Count(text[:at[0]], []byte("\n")), cause.advice)
		}
	}
	return ""
}

// Check refuses a key or a value with a no-break space. YAML keeps that in the text, with any quotes or comment after it.
func Check(scalar string) error {
	if strings.ContainsRune(scalar, '\u00a0') {
		return errors.New("got a no-break space, want a plain space")
	}
	return nil
}
