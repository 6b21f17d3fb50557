package pairing

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvferry/messages"
	"kvferry/tests/support/extent"
)

const (
	protocolPage    = "../docs/protocol.md"
	transitionsFile = "testdata/transitions.golden" // "| state | event | next |", of a Link unless marked pair or engine
)

// observed records a transition.
func (w *harness) observed(before, ev, after string) {
	if before != after && w.seen != nil {
		w.seen["| "+before+" | "+ev+" | "+after+" |"] = true
	}
}

// stateOf returns a Link's state under its documented name.
func stateOf(l *Link) string {
	s, _, _ := strings.Cut(l.State(), ",")
	return s
}

// nameOf returns the documented name of a Link event.
func nameOf(ev LinkEvent) string {
	e, ok := ev.(EnvelopeReceived)
	if !ok {
		return strings.TrimPrefix(fmt.Sprintf("%T", ev), "pairing.")
	}
	switch e.Envelope.GetBody().(type) {
	case *messages.Envelope_Hello:
		return "hello"
	case *messages.Envelope_HelloAck:
		return "hello-ack"
	case *messages.Envelope_Ping:
		return "ping"
	case *messages.Envelope_Pong:
		return "pong"
	case *messages.Envelope_Bye:
		return "bye"
	case *messages.Envelope_ByeAck:
		return "bye-ack"
	case *messages.Envelope_NotFit:
		return "not-fit"
	}
	return "body"
}

// nameOfDirectory returns the documented name of a Directory event.
func nameOfDirectory(ev DirectoryEvent) string {
	return strings.TrimPrefix(fmt.Sprintf("%T", ev), "pairing.")
}

// statesOf returns the state of every pair and engine of a Directory.
func statesOf(d *Directory) map[string]string {
	states := map[string]string{}
	for _, p := range d.Pairs() {
		states["pair "+p.Prefill+"+"+p.Decode] = p.State.String()
	}
	for _, e := range d.Engines() {
		states[fmt.Sprintf("engine %s %s", e.Engine, e.Node)] = e.State.String()
	}
	return states
}

// compareStates records the transitions of one Directory step.
func (w *harness) compareStates(before, after map[string]string, ev DirectoryEvent) {
	for name, b := range before {
		kind, _, _ := strings.Cut(name, " ")
		a, ok := after[name]
		if !ok {
			a = "gone"
		}
		if a != b {
			w.seen["| "+kind+" "+b+" | "+nameOfDirectory(ev)+" | "+a+" |"] = true
		}
	}
	for name, a := range after {
		if _, ok := before[name]; !ok {
			kind, _, _ := strings.Cut(name, " ")
			w.seen["| "+kind+" unknown | "+nameOfDirectory(ev)+" | "+a+" |"] = true
		}
	}
}

// transitionsFile and the link diagram in docs/protocol.md show exactly the transitions made by the
// scenarios and by 150 random fault-injection runs.
func TestTransitionsMatchTheListAndTheDiagram(t *testing.T) {
	extent.Slow(t)
	seen := map[string]bool{}
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		w := newHarness()
		w.seen = seen
		playIn(t, w, string(text))
	}
	faults := rapid.Custom(func(t *rapid.T) *faultRun {
		w := &faultRun{harness: newHarness()}
		w.seen = seen
		w.play(t)
		return w
	})
	for seed := range 150 {
		if w := faults.Example(seed); w.bad != "" {
			t.Errorf("seed %d: %s", seed, w.bad)
		}
	}
	rows := slices.Sorted(maps.Keys(seen))
	compareTransitions(t, rows)
	links := slices.DeleteFunc(rows, func(r string) bool { return strings.HasPrefix(r, "| pair ") || strings.HasPrefix(r, "| engine ") })
	page, err := os.ReadFile(protocolPage)
	if err != nil {
		t.Fatal(err)
	}
	text := comparePicture(t, string(page), "link", links)
	if *rewrite {
		if err := os.WriteFile(protocolPage, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// compareTransitions checks or rewrites transitionsFile.
func compareTransitions(t *testing.T, rows []string) {
	if *rewrite {
		if err := os.WriteFile(transitionsFile, []byte(strings.Join(rows, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	text, err := os.ReadFile(transitionsFile)
	if err != nil {
		t.Fatal(err)
	}
	want := strings.Split(strings.TrimSpace(string(text)), "\n")
	for _, r := range rows {
		if !slices.Contains(want, r) {
			t.Errorf("%s lacks the transition %s", transitionsFile, r)
		}
	}
	for _, r := range want {
		if !slices.Contains(rows, r) {
			t.Errorf("%s lists a transition that no run makes: %s", transitionsFile, r)
		}
	}
}

// comparePicture checks or rewrites one diagram of the page. The diagram has one arrow
// per pair of states, labeled with all its events.
func comparePicture(t *testing.T, page, name string, rows []string) string {
	begin, end := "<!-- picture "+name+" -->\n", "<!-- end picture "+name+" -->\n"
	before, rest, ok := strings.Cut(page, begin)
	got, after, ok2 := strings.Cut(rest, end)
	if !ok || !ok2 {
		t.Fatalf("%s has no picture %q", protocolPage, name)
	}
	events := map[string][]string{}
	for _, r := range rows { // "| state | event | next |", in order
		f := strings.Split(strings.Trim(r, "| "), " | ")
		arrow := f[0] + " --> " + f[2]
		events[arrow] = append(events[arrow], f[1])
	}
	var b strings.Builder
	b.WriteString("```mermaid\nstateDiagram-v2\n    [*] --> idle\n")
	for _, arrow := range slices.Sorted(maps.Keys(events)) {
		fmt.Fprintf(&b, "    %s: %s\n", arrow, strings.Join(events[arrow], ", "))
	}
	b.WriteString("    closed --> [*]\n```\n")
	if got != b.String() && !*rewrite {
		t.Errorf("picture %s: got\n%s\nwant\n%s", name, got, b.String())
	}
	return before + begin + b.String() + end + after
}

// play injects random faults and then lets the nodes recover.
func (w *faultRun) play(t *rapid.T) {
	if w.onDemand = rapid.Bool().Draw(t, "on demand"); w.onDemand {
		w.limits = Limits{IdleAfter: 100 * time.Millisecond, Handshakes: rapid.IntRange(1, 3).Draw(t, "handshakes")}
	}
	w.incarnation = 100
	w.chance = chance(rapid.Uint64().Draw(t, "seed"))
	for _, name := range fixture {
		w.incarnation++
		w.start(name, w.incarnation, name+":1")
	}
	for _, a := range fixture {
		for _, b := range fixture {
			if a != b {
				w.meet(w.nodes[a], w.nodes[b])
			}
		}
		w.attach(a)
	}
	w.run(100 * time.Millisecond)
	for range rapid.IntRange(1, 30).Draw(t, "faults") {
		w.act(t)
		w.run(time.Duration(rapid.IntRange(0, 700).Draw(t, "ms")) * time.Millisecond)
	}
	w.quiet()
}
