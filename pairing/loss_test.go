package pairing

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"kvferry/messages"
)

// witnesses are the directory of a prefill node, and that of a decode node whose catalogs it gets.
type witnesses struct {
	t          *testing.T
	now        time.Time
	peer, host *Directory
	engines    map[string]messages.Engine
	starts     uint64
	warnings   int // of the peer
	held       bool
}

var peerNode, hostNode = messages.Node{Name: "peer", Incarnation: 1}, messages.Node{Name: "host", Incarnation: 1}

func newWitnesses(t *testing.T) *witnesses {
	w := &witnesses{t: t, now: epoch, engines: map[string]messages.Engine{}}
	w.peer, w.host = NewDirectory(DirectoryConfig{Self: peerNode}), NewDirectory(DirectoryConfig{Self: hostNode})
	w.peer.Step(epoch, Attach{Description: alone("p", messages.Role_ROLE_PREFILL, 1)})
	return w
}

func (w *witnesses) atPeer(ev DirectoryEvent) {
	for _, e := range w.peer.Step(w.now, ev) {
		if _, lost := e.(InstanceLost); lost {
			w.warnings++
		}
	}
}

// atHost steps the host, and gives the peer its catalog unless that is held back.
func (w *witnesses) atHost(ev DirectoryEvent) {
	if w.host.Step(w.now, ev); w.held {
		return
	}
	w.host.out = nil
	w.host.sendCatalog(&remoteNode{node: peerNode})
	for _, e := range w.host.out {
		part := e.(SendTo).Body.(*messages.Catalog)
		if size := proto.Size(part); size > w.host.c.Limits.PartBytes {
			w.t.Fatalf("a part has %d bytes", size)
		}
		w.atPeer(CatalogReceived{From: hostNode, Catalog: part})
	}
}

// do takes steps such as "start d", "start d/1of2" for a rank, and "start d:other" for another model.
func (w *witnesses) do(step string) {
	verb, name, _ := strings.Cut(step, " ")
	e := w.engines[name]
	switch verb {
	case "start":
		w.atHost(Attach{Description: w.describe(name)})
	case "goodbye", "orphan":
		w.atHost(Ending{Engine: e, Lost: verb == "orphan"})
	case "kill":
		w.atHost(Ending{Engine: e, Lost: true})
		w.atHost(Detach{Engine: e})
	case "stop":
		w.do("goodbye " + name)
		w.do("detach " + name)
	case "detach":
		w.atHost(Detach{Engine: e})
	case "hold", "deliver":
		w.held = verb == "hold"
		w.atHost(Tick{})
	case "drain":
		w.atPeer(NodeListed{Node: hostNode, Decode: true, More: true, Leaving: true})
	case "node-dies", "node-leaves":
		w.atPeer(LinkLost{Node: hostNode, Died: verb == "node-dies"})
	case "elsewhere":
		w.atHost(NodeListed{Node: messages.Node{Name: "new", Incarnation: 1}, Decode: true, Instances: []string{name}})
	case "lists": // the host hears by gossip of a node's instances, as in "lists c#1 d e"
		words := strings.Fields(name)
		w.atHost(NodeListed{Node: nodeNamed(words[0]), Decode: len(words) > 1, Instances: words[1:]})
	case "gone":
		w.atHost(LinkLost{Node: nodeNamed(name)})
	case "tells": // the host gets a catalog, as in "tells c#1 d:other"
		node, engine, _ := strings.Cut(name, " ")
		w.atHost(CatalogReceived{From: nodeNamed(node), Catalog: &messages.Catalog{Version: 1, Parts: 1, Engines: []*messages.EngineDescription{w.describe(engine)}}})
	case "dismiss":
		w.atPeer(Dismiss{[]messages.Engine{e}})
	case "prefill":
		w.atHost(Attach{Description: alone("q", messages.Role_ROLE_PREFILL, 1)})
	case "wait":
		pause, _ := time.ParseDuration(name)
		w.now = w.now.Add(pause)
	default:
		w.t.Fatalf("unknown step %q", step)
	}
}

func (w *witnesses) describe(name string) *messages.EngineDescription {
	instance, model, _ := strings.Cut(name, ":")
	instance, rank, _ := strings.Cut(instance, "/")
	w.starts++
	d := alone(instance, messages.Role_ROLE_DECODE, w.starts)
	_, _ = fmt.Sscanf(rank, "%dof%d", &d.Engine.Tp, &d.TpSize)
	d.Model.Id += model
	w.engines[name] = d.Engine.Engine()
	return d
}

func nodeNamed(text string) messages.Node {
	name, incarnation, _ := strings.Cut(text, "#")
	return messages.Node{Name: name, Incarnation: uint64(incarnation[0] - '0')}
}

func (w *witnesses) lost(d *Directory) string {
	var names []string
	for _, l := range d.Losses(w.now) {
		names = append(names, l.Engine.Instance+"/"+l.Engine.ShortRank())
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func TestWhatCountsAsLost(t *testing.T) {
	const two = "start d/0of2, start d/1of2, "
	for _, c := range []struct {
		steps, lost string
		warnings    int
	}{
		{"start d, kill d", "d/tp0", 1},
		{"start d, hold, kill d, deliver", "d/tp0", 1},
		{"start d, node-dies", "d/tp0", 1},
		{"start d, orphan d, node-leaves", "d/tp0", 1},
		{two + "kill d/1of2", "d/tp1", 1},
		{two + "node-dies", "d/tp0 d/tp1", 1},
		{two + "kill d/1of2, goodbye d/0of2, detach d/0of2", "d/tp1", 1},

		{"start d, detach d", "", 0}, // a client that says no goodbye
		{"start d, goodbye d, detach d", "", 0},
		{"start d, goodbye d, wait 20m, node-dies", "", 0},
		{"hold, start d, goodbye d, deliver, node-dies", "", 0},
		{"start d, orphan d, goodbye d, node-leaves", "", 0},
		{"start d, goodbye d, orphan d, node-leaves", "", 0},
		{"start d, node-leaves", "", 0},
		{"start d, drain, node-dies", "", 0},
		{two + "goodbye d/0of2, kill d/1of2", "", 0},
		{two + "goodbye d/0of2, detach d/0of2, kill d/1of2", "", 0},
		{two + "goodbye d/0of2, detach d/0of2, wait 2m, kill d/1of2", "d/tp1", 1},
		{"start d, goodbye d, detach d, start d, kill d", "d/tp0", 1},

		{"start d, kill d, wait 29m", "d/tp0", 1},
		{"start d, kill d, wait 30m", "", 1},
		{"start d, kill d, start d", "", 1},
		{two + "kill d/0of2, kill d/1of2, start d/0of2", "d/tp1", 1},
		{two + "kill d/0of2, kill d/1of2, start d", "", 1},
		{"start d, kill d, start pod", "", 1},
		{"start d, start e, kill d, kill e, start pod/0of2, start pod/1of2", "e/tp0", 2},
		{"start d, kill d, start pod:other", "d/tp0", 1},
		{"start d, kill d, start pod/0of2", "d/tp0", 1},
		{"start d, start e, kill d, dismiss d", "", 1},
		{"start d, start e, kill d, kill e, dismiss d, start pod", "", 2},
		{"start d, start e, kill d, kill e, start e", "d/tp0", 2},

		// No later event brings a loss back.
		{"start d, start e, kill d, start pod, stop e", "", 1},
		{"start d, start e, kill d, start pod, stop pod", "", 1},
		{"start d, start e, start e2, kill d, stop e, start pod", "", 1},

		{two + "kill d/1of2, start pod, stop d/0of2", "", 1},
		{two + "kill d/1of2, start pod, start d/1of2, kill d/1of2", "d/tp1", 2},
		{two + "kill d/0of2, kill d/1of2, start pod, start d/0of2", "", 1},
		{two + "start e, kill d/0of2, kill d/1of2, kill e, start d/0of2, start d/1of2", "e/tp0", 2},

		// A goodbye does not cover the next start.
		{two + "stop d/0of2, stop d/1of2, start d/0of2, kill d/0of2", "d/tp0", 1},
		{two + "stop d/0of2, detach d/1of2, start d/1of2, kill d/1of2", "d/tp1", 1},
		{"start d/0of2, stop d/0of2, start d/1of2, kill d/1of2", "d/tp1", 1},
		{two + "stop d/0of2, stop d/1of2, start d/0of2, stop d/0of2", "", 0},
	} {
		w := newWitnesses(t)
		for step := range strings.SplitSeq(c.steps, ", ") {
			w.do(step)
		}
		if got := w.lost(w.peer); got != c.lost || w.warnings != c.warnings {
			t.Errorf("%s: got %q and %d warnings, want %q and %d", c.steps, got, w.warnings, c.lost, c.warnings)
		}
	}
}

// A node with only decode engines gets no catalog of another decode node.
func TestTheNodeOfALostEngineHearsOfItsSuccessorByGossip(t *testing.T) {
	for _, successor := range []string{"d", "pod"} {
		w := newWitnesses(t)
		for _, step := range []string{"start d", "start e", "kill d", "kill e", "elsewhere " + successor, "elsewhere " + successor} {
			w.do(step)
		}
		if got := w.lost(w.host); got != "e/tp0" {
			t.Errorf("after %s has started elsewhere: got %q, want e/tp0", successor, got)
		}
	}
}

func TestANewServerElsewhereEndsOneLoss(t *testing.T) {
	const lost = "start d, lists c#1 e, kill d, "
	for steps, want := range map[string]string{
		lost + "gone c#1":    "d/tp0",
		lost + "lists c#1 e": "d/tp0",
		lost + "lists x#1 e": "d/tp0",
		lost + "prefill, lists x#1 pod, tells x#1 pod:else":         "d/tp0",
		lost + "prefill, lists x#1 pod, tells x#1 pod":              "",
		lost + "lists x#1 pod, gone x#1":                            "",
		"start f, " + lost + "kill f, lists x#1 pod, lists y#1 pod": "f/tp0",
	} {
		w := newWitnesses(t)
		w.held = true
		for step := range strings.SplitSeq(steps, ", ") {
			w.do(step)
		}
		if got := w.lost(w.host); got != want {
			t.Errorf("%s: got %q, want %q", steps, got, want)
		}
	}
}

// Each crash is counted once, and each later start ends one, whatever else happens.
func TestNoLossOutlastsAChurnThatReplacesEveryServer(t *testing.T) {
	for seed := range uint64(200) {
		w, random := newWitnesses(t), rand.New(rand.NewPCG(seed, 0))
		var running []string
		crashes, owed := 0, 0
		for step := 0; step < 40 || owed > 0; step++ {
			verb := []string{"start", "start", "stop", "kill"}[random.IntN(4)]
			if step >= 40 || len(running) == 0 || verb == "start" {
				running, owed = append(running, fmt.Sprint("d", step)), max(0, owed-1)
				w.do("start " + running[len(running)-1])
			} else {
				i := random.IntN(len(running))
				w.do(verb + " " + running[i])
				running = slices.Delete(running, i, i+1)
				if verb == "kill" {
					crashes, owed = crashes+1, owed+1
				}
			}
			if got := len(w.peer.Losses(w.now)); got != owed || w.warnings != crashes {
				t.Fatalf("seed %d, step %d: got %d lost and %d counted, want %d and %d", seed, step, got, w.warnings, owed, crashes)
			}
		}
	}
}

func TestLossesAndEndingsAreBounded(t *testing.T) {
	w := newWitnesses(t)
	w.host.c.Limits.PartBytes, w.held = 2048, true
	for i := range LossesMost + 10 {
		name := fmt.Sprintf("%060d:%d", i, i) // with a model of its own, so that it replaces nothing
		w.do("start " + name)
		w.do("kill " + name)
	}
	w.do("deliver")
	if losses, endings := len(w.host.departures), len(w.host.endings); losses != LossesMost || endings != endingsMost {
		t.Errorf("got %d losses and %d endings, want %d and %d", losses, endings, LossesMost, endingsMost)
	}
}
