package survey

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"kvferry/cluster"
	"kvferry/messages"
	"kvferry/pairing"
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

func TestLossesThatPeersTellAreChecked(t *testing.T) {
	for want, change := range map[string]func(*Missed){
		"":         func(*Missed) {},
		"entries":  func(m *Missed) { m.Nodes = make([]messages.Node, pairing.LossesMost+1) },
		"instance": func(m *Missed) { m.Engines[0].Engine.Instance = "" },
		"node":     func(m *Missed) { m.Engines[0].Node.Name = "a\nb" },
		"4097":     func(m *Missed) { m.Engines[0].Why = strings.Repeat("x", lossTextMost+1) },
		"-1s":      func(m *Missed) { m.Engines[0].Age = -time.Second },
	} {
		m := Missed{Engines: []Loss{{Loss: pairing.Loss{Engine: messages.Engine{Instance: "d"}, Node: messages.Node{Name: "n"}}}}}
		change(&m)
		if err := m.check(); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
