package settings

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"go.yaml.in/yaml/v3"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"kvferry/internal/pasted"
)

// fileBytesMost bounds what is read from a wrong path, such as that of a log. The file that
// Example writes is about 6 KB.
const fileBytesMost = 1 << 20

// aliasBytesMost bounds the text that a file's aliases stand for. Without it, a small file could fill the memory.
const aliasBytesMost = 1 << 20

// problemsMost bounds the problems that are listed for a file. With so many, it is probably another program's.
const problemsMost = 100

// readText returns the text of a file, decoded as its byte-order mark says.
func readText(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(transform.NewReader(f, unicode.BOMOverride(transform.Nop)), fileBytesMost+1))
	if len(text) > fileBytesMost {
		return nil, fmt.Errorf("got a larger file, want at most %d bytes", fileBytesMost)
	}
	return text, err
}

// readFile returns the entries of s.File by key. It walks the YAML nodes itself, because a decoded map
// has neither the line numbers nor the text as it was typed.
func (s *Settings) readFile() map[string]any {
	pairs, err := readPairs(s.File)
	if path, ok := errors.AsType[*fs.PathError](err); ok {
		err = path.Err // the origin has the path
	}
	if err != nil {
		s.problems = append(s.problems, problem{origin{Source: s.File}, "", err.Error()})
	}
	entries, lines := map[string]any{}, map[string]int{}
	for i := 0; i < len(pairs); i += 2 {
		name, value, from := pairs[i].Value, pairs[i+1], origin{s.File, pairs[i].Line}
		if len(s.problems) >= problemsMost {
			s.problems = append(s.problems, problem{from, "", "the rest of the file was not read, because of the problems before"})
			break
		}
		k, known := s.key(name)
		text, err := textOf(k, value)
		switch {
		case removedTLS.MatchString(name) && err == nil && value.Value == "": // `config print` has listed all keys
			continue
		case removedTLS.MatchString(name):
			err = errRemovedTLS
		case pasted.Check(name) != nil:
			err = pasted.Check(name)
		case !known && value.Kind == yaml.MappingNode && len(value.Content) > 0:
			err = errors.New("unknown key, and keys are not nested: " + s.advice(name+"-"+value.Content[0].Value))
		case !known:
			err = errors.New("unknown key: " + s.advice(name))
		case lines[name] != 0:
			err = fmt.Errorf("got the key again, want it once: it is also in line %d", lines[name])
		}
		lines[name] = from.Line
		if err != nil {
			s.problems = append(s.problems, problem{from, name, err.Error()})
		} else if value.ShortTag() != "!!null" {
			entries[name] = entry{text, from}
		}
	}
	return entries
}

// readPairs returns the keys and values of all documents in a file, alternating.
func readPairs(path string) (pairs []*yaml.Node, err error) {
	text, err := readText(path)
	if err != nil {
		return nil, err
	}
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var document yaml.Node
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, fmt.Errorf("%s: %s", strings.TrimPrefix(err.Error(), "yaml: "), cmp.Or(pasted.Advice(text), pasted.Want))
		}
		root := document.Content[0]
		if root.Kind != yaml.MappingNode && root.ShortTag() != "!!null" {
			return nil, fmt.Errorf(`line %d: got %s, %s`, root.Line, kinds[root.Kind], cmp.Or(pasted.Advice(text), pasted.Want))
		}
		pairs = append(pairs, root.Content...)
	}
	if err := checkAliases(pairs); err != nil {
		return nil, err
	}
	return pairs, nil
}

// checkAliases returns an error if the aliases among the values stand for too much text.
func checkAliases(pairs []*yaml.Node) error {
	total := 0
	for i := 1; i < len(pairs); i += 2 {
		total += aliasBytes(pairs[i])
		if total > aliasBytesMost {
			return fmt.Errorf("line %d: got aliases that expand to %d bytes or more, want at most %d in all", pairs[i].Line, total, aliasBytesMost)
		}
	}
	return nil
}

// aliasBytes returns the size of what textOf can reach through the aliases in a value. An empty item counts as one byte.
func aliasBytes(value *yaml.Node) (size int) {
	if value.Alias != nil {
		size = len(value.Alias.Value)
	}
	for _, item := range cmp.Or(value.Alias, value).Content {
		if value.Alias != nil || item.Alias != nil {
			size += max(1, len(cmp.Or(item.Alias, item).Value))
		}
	}
	return size
}

var kinds = map[yaml.Kind]string{yaml.ScalarNode: "plain text", yaml.SequenceNode: "a list", yaml.MappingNode: "nested keys", yaml.AliasNode: "an alias"}

// textOf returns a YAML value in the form that key.set parses.
func textOf(k key, value *yaml.Node) (string, error) {
	value = cmp.Or(value.Alias, value)
	items := []*yaml.Node{value}
	if _, list := k.field.(*[]string); list && value.Kind == yaml.SequenceNode {
		items = value.Content
	}
	var texts []string
	for _, item := range items {
		if item = cmp.Or(item.Alias, item); item.Kind != yaml.ScalarNode {
			return "", k.mismatch(kinds[item.Kind])
		}
		if err := pasted.Check(item.Value); err != nil {
			return "", err
		}
		if item.ShortTag() != "!!null" {
			texts = append(texts, strings.TrimSpace(item.Value))
		}
	}
	return strings.Join(texts, ","), nil
}
