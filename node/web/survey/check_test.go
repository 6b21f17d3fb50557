package survey

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"kvferry/cluster"
)

// answering answers every query with the same text.
type answering struct {
	Node
	text string
}

func (n answering) Ask(context.Context, cluster.Member, Query) (a Answer, err error) {
	err = json.Unmarshal([]byte(n.text), &a)
	return a, err
}

func TestAnswersOfPeersAreChecked(t *testing.T) {
	list := func(entry string, n int) string { return "[" + strings.Repeat(entry+",", n-1) + entry + "]" }
	for text, want := range map[string]string{
		`{"events":[{"node":"a"}]}`:                                                "",
		`{"digest":"\\\"]}` + list("0", elementsMost+1) + `"}`:                     "",
		`{"events":[{"node":"b"}]}`:                                                `node "b"`,
		`{"node":{"name":"b"}}`:                                                    `node "b"`,
		`{"node":{"engines":[{"node":"b"}]}}`:                                      `node "b"`,
		`{"rooms":{"rooms":[{"node":"b"}]}}`:                                       `node "b"`,
		`{"pages":{"pools":[{"node":"b"}]}}`:                                       `node "b"`,
		`{"routes":` + list("0", elementsMost+1) + `}`:                             "list entries",
		`{"node":{"engines":` + list("{}", enginesMost+1) + `}}`:                   "engines",
		`{"node":{"engines":[{"addresses":` + list(`""`, addressesMost+1) + `}]}}`: "addresses",
	} {
		err := New(answering{text: text}).ask(t.Context(), cluster.Member{Name: "a"}, Query{}, time.Minute).err
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%.50s: got %v, want %q", text, err, want)
		}
	}
}
