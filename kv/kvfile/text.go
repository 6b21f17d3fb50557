package kvfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"

	"kvferry/internal/base/textfile"

	"go.yaml.in/yaml/v3"
)

// parseYAML returns the root node of the only document in text.
func parseYAML(text []byte) (*yaml.Node, error) {
	text, err := textfile.Decode(text)
	if err != nil {
		return nil, err
	}
	text = bytes.ReplaceAll(unfenced(text), []byte("\u00a0"), []byte(" ")) // text copied from web pages has non-breaking spaces
	if trimmed := bytes.TrimSpace(text); len(trimmed) > 0 && trimmed[0] == '{' && json.Valid(trimmed) {
		// YAML accepts JSON except for tabs. In valid JSON, a tab is always whitespace.
		text = bytes.ReplaceAll(text, []byte("\t"), []byte(" "))
	} else if text, err = spacesForTabs(text); err != nil {
		return nil, err
	}
	dec := yaml.NewDecoder(bytes.NewReader(text))
	var doc yaml.Node
	if err := dec.Decode(&doc); err != nil {
		if errors.Is(err, io.EOF) {
			return nil, errors.New("the file is empty")
		}
		return nil, err
	}
	if err := dec.Decode(new(yaml.Node)); !errors.Is(err, io.EOF) {
		return nil, errors.New("want one document, found several")
	}
	return doc.Content[0], nil
}

// unfenced removes a Markdown code fence around text, and preserves the line numbers.
func unfenced(text []byte) []byte {
	const fence = "```"
	body := bytes.TrimSpace(text)
	if !bytes.HasPrefix(body, []byte(fence)) || !bytes.HasSuffix(body, []byte("\n"+fence)) {
		return text
	}
	at := bytes.Index(text, []byte(fence))
	first := bytes.IndexByte(text[at:], '\n') // never -1, because a newline precedes the closing fence
	return append(bytes.Clone(text[:at]), text[at+first:bytes.LastIndex(text, []byte("\n"+fence))+1]...)
}

var (
	// indent matches the indentation of each line.
	indent = regexp.MustCompile(`(?m)^[ \t]+`)

	// noIndent matches the indentation of blank lines and comments, which has no meaning.
	noIndent = regexp.MustCompile(`(?m)^[ \t]+(#|$)`)
)

// spacesForTabs converts tab indentation, which YAML forbids, to spaces. A mix of tabs and spaces is
// an error, because the tab width is unknown. The exception is text that is already valid YAML, such
// as text with tabs only inside braces.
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
