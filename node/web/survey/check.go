package survey

import (
	"encoding/json"
	"errors"
	"fmt"

	"kvferry/pairing"
)

// UnmarshalJSON refuses an answer with too many list entries. An entry can take two bytes in JSON and
// hundreds in memory, so a limit on the answer's size is not enough.
func (a *Answer) UnmarshalJSON(text []byte) error {
	if n := countElements(text); n > elementsMost {
		return fmt.Errorf("answer: got %d list entries, want at most %d; ask for less", n, elementsMost)
	}
	type plain Answer
	return json.Unmarshal(text, (*plain)(a))
}

// CheckQuery does the same for any query, before it is decoded. A node takes thousands of queries at once.
func CheckQuery(text []byte) error {
	if !json.Valid(text) {
		return errors.New("query: got other text, want JSON")
	}
	if n := countElements(text); n > queryElementsMost {
		return fmt.Errorf("query: got %d list entries, want at most %d", n, queryElementsMost)
	}
	return nil
}

// countElements returns the number of elements in all arrays of valid JSON. An empty array counts as one.
func countElements(text []byte) (n int) {
	var open []byte
	for i, quoted := 0, false; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == '[' || c == '{':
			open = append(open, c)
		case c == ']' || c == '}':
			open = open[:len(open)-1]
			if c == ']' {
				n++
			}
		case c == ',' && open[len(open)-1] == '[':
			n++
		}
	}
	return n
}

// check refuses an answer that has entries of another node, or that would take too long to merge.
func (a *Answer) check(node string) error {
	if n := len(a.Node.Engines); n > enginesMost {
		return fmt.Errorf("answer: got %d engines, want at most %d", n, enginesMost)
	}
	if n := len(a.Node.Lost); n > pairing.LossesMost {
		return fmt.Errorf("answer: got %d lost engines, want at most %d", n, pairing.LossesMost)
	}
	authors := []string{a.Node.Name}
	for _, e := range a.Node.Engines {
		if n := len(e.Addresses); n > addressesMost {
			return fmt.Errorf("answer: got an engine with %d addresses, want at most %d", n, addressesMost)
		}
		authors = append(authors, e.Node)
	}
	for _, r := range a.Rooms.Rooms {
		authors = append(authors, r.Node)
	}
	for _, p := range a.Pages.Pools {
		authors = append(authors, p.Node)
	}
	for _, e := range a.Events {
		authors = append(authors, e.Node)
	}
	for _, author := range authors {
		if author != "" && author != node {
			return fmt.Errorf("answer: got an entry of node %.64q, want only those of %s", author, node)
		}
	}
	return nil
}
