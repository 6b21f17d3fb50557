package cli

import (
	"bytes"
	"fmt"
	"regexp"

	"gopkg.in/yaml.v3"
)

// unfenced returns a text without the Markdown fence around it, as people copy it from a page. Lines keep
// their numbers.
func unfenced(text []byte) []byte {
	const fence = "```"
	body := bytes.TrimSpace(text)
	if !bytes.HasPrefix(body, []byte(fence)) || !bytes.HasSuffix(body, []byte("\n"+fence)) {
		return text
	}
	at := bytes.Index(text, []byte(fence))
	first := bytes.IndexByte(text[at:], '\n') // there is one: before the last fence
	return append(bytes.Clone(text[:at]), text[at+first:bytes.LastIndex(text, []byte("\n"+fence))+1]...)
}

var (
	// indent matches what stands before the first character of each line.
	indent = regexp.MustCompile(`(?m)^[ \t]+`)

	// noIndent matches the same of empty lines and comments, where it means nothing.
	noIndent = regexp.MustCompile(`(?m)^[ \t]+(#|$)`)
)

// spacesForTabs indents a text by spaces where all its lines are indented by tabs, which YAML does not
// allow. Where only some are, the width of a tab is ambiguous, and the error names the line. Within braces
// YAML takes tabs, as nothing depends on them.
func spacesForTabs(text []byte) ([]byte, error) {
	text = noIndent.ReplaceAll(text, []byte("$1"))
	mixed := bytes.ContainsRune(bytes.Join(indent.FindAll(text, -1), nil), ' ')
	for _, at := range indent.FindAllIndex(text, -1) {
		if mixed && bytes.ContainsRune(text[at[0]:at[1]], '\t') {
			if yaml.Unmarshal(text, new(yaml.Node)) == nil {
				return text, nil
			}
			return nil, fmt.Errorf("line %d is indented by a tab and others by spaces: use spaces", 1+bytes.Count(text[:at[0]], []byte("\n")))
		}
	}
	return indent.ReplaceAllFunc(text, func(tabs []byte) []byte {
		return bytes.ReplaceAll(tabs, []byte("\t"), []byte("  "))
	}), nil
}
