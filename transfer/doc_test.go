package transfer

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"kvferry/messages"
)

const protocolDoc = "../docs/protocol.md"

// section splits doc around the text between <!-- name --> and <!-- end -->.
func section(t *testing.T, doc, name string) (before, text, after string) {
	before, rest, ok := strings.Cut(doc, "<!-- "+name+" -->\n")
	text, after, ok2 := strings.Cut(rest, "<!-- end -->")
	if !ok || !ok2 {
		t.Fatalf("%s has no section %s", protocolDoc, name)
	}
	return before + "<!-- " + name + " -->\n", text, "<!-- end -->" + after
}

// diagram renders a transition table as a Mermaid diagram that runs from the first of
// states to the last.
func diagram[S interface {
	~uint8
	fmt.Stringer
}](moves map[[2]S]string, states []string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "\n```mermaid\nstateDiagram-v2\n    [*] --> %s\n", states[0])
	for _, from := range states {
		for _, to := range states {
			for m, when := range moves {
				if m[0].String() == from && m[1].String() == to {
					// A semicolon would end the Mermaid statement.
					fmt.Fprintf(&b, "    %s --> %s: %s\n", from, to, strings.ReplaceAll(when, ";", ","))
				}
			}
		}
	}
	fmt.Fprintf(&b, "    %s --> [*]\n```\n\n", states[len(states)-1])
	return b.String()
}

// The diagrams in docs/protocol.md match the code. -rewrite updates them.
func TestTheDocumentEqualsTheCode(t *testing.T) {
	b, err := os.ReadFile(protocolDoc)
	if err != nil {
		t.Fatal(err)
	}
	doc := string(b)
	for _, s := range []struct{ name, want string }{
		{"sender diagram", diagram(senderMoves, senderStates[:])},
		{"receiver diagram", diagram(receiverMoves, receiverStates[:])},
	} {
		before, got, after := section(t, doc, s.name)
		if got != s.want && !*rewrite {
			t.Errorf("section %s: got\n%s\nwant\n%s", s.name, got, s.want)
		}
		doc = before + s.want + after
	}
	if *rewrite {
		if err := os.WriteFile(protocolDoc, []byte(doc), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// The message table lists exactly the bodies of a room message.
func TestTheDocumentHasEveryMessage(t *testing.T) {
	b, err := os.ReadFile(protocolDoc)
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := section(t, string(b), "messages")
	var want []string
	fields := (&messages.Room{}).ProtoReflect().Descriptor().Oneofs().ByName("body").Fields()
	for i := range fields.Len() {
		want = append(want, string(fields.Get(i).Message().Name()))
	}
	var got []string
	for _, m := range regexp.MustCompile("`(\\w+)`").FindAllStringSubmatch(table, -1) {
		got = append(got, m[1])
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("got %v\nwant %v", got, want)
	}
}

// Some scenario makes each declared transition. The machines themselves
// reject undeclared ones.
func TestEveryTransitionIsSeen(t *testing.T) {
	seen := map[string]bool{}
	add := func(w *harness) {
		for m := range w.moved {
			seen[m] = true
		}
	}
	files, _ := filepath.Glob("testdata/*.txt")
	for _, f := range files {
		if w := playFile(t, f, false); w != nil {
			add(w)
		}
	}
	for m := range senderMoves {
		if key := "sender " + m[0].String() + " " + m[1].String(); !seen[key] {
			t.Errorf("no scenario makes the transition %s", key)
		}
	}
	for m := range receiverMoves {
		if key := "receiver " + m[0].String() + " " + m[1].String(); !seen[key] {
			t.Errorf("no scenario makes the transition %s", key)
		}
	}
}
