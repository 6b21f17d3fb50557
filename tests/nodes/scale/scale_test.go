package scale

import (
	"flag"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"kvferry/pairing"
	"kvferry/tests/support/extent"
)

var table = flag.String("table", "", "print the tables for these cluster sizes, separated by spaces")
var event = flag.String("event", "", "with -table: measure only the cold start and this event")

func measure(t *testing.T, nodes int, rates []int, progress func(string, ...any)) (r Result) {
	shape, err := ShapeOf(nodes)
	if err == nil {
		synctest.Test(t, func(*testing.T) { r, err = Run(shape, rates, *event, progress) })
	}
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// TestTable is the program behind scripts/scale-table.sh. Only a test can run in virtual time.
func TestTable(t *testing.T) {
	if *table == "" {
		extent.Skip(t, "needs -table")
	}
	var results []Result
	defer func() { fmt.Print(Tables(results)) }() // also if a later size fails
	for _, size := range strings.Fields(*table) {
		nodes, err := strconv.Atoi(size)
		if err != nil {
			t.Fatalf("nodes: got %q, want a number", size)
		}
		results = append(results, measure(t, nodes, []int{0, 1, 10, 100}, func(format string, args ...any) {
			fmt.Fprintf(os.Stderr, "%d nodes: %s\n", nodes, fmt.Sprintf(format, args...))
		}))
	}
}

func TestControlTrafficGrowsWithLoadNotClusterSize(t *testing.T) {
	small, large := measure(t, 10, []int{0}, t.Logf), measure(t, 20, []int{0, 1}, t.Logf)
	checkPromises(t, []Result{small, large})
	if load := large.Loads[1]; load.Actors.Messages == 0 || load.Links == 0 || load.Links > 5 {
		t.Errorf("one room a second: got %+v, want actor messages on at most 5 of a node's 14 links", load)
	}
}

// checkPromises checks what must hold at any size. The first result is the reference for the idle cost.
func checkPromises(t *testing.T, results []Result) {
	handshakes := 2 * pairing.Limits{}.Resolve().Handshakes // inbound and outbound
	reference := results[0].Loads[0].Gossip
	for _, r := range results {
		nodes, idle := r.Shape.nodes(), r.Loads[0]
		if idle.Actors != (Traffic{}) || idle.Links != 0 {
			t.Errorf("%d nodes, idle: got %+v, want no actor message and no link", nodes, idle)
		}
		if got := idle.Gossip; got.Bytes == 0 || got.Bytes > 2*reference.Bytes || got.Messages > 2*reference.Messages {
			t.Errorf("%d nodes, idle gossip: got %+v, want some, and at most twice %+v", nodes, got, reference)
		}
		if r.Unrelated != 0 {
			t.Errorf("%d nodes, messages between unrelated nodes: got %d, want 0", nodes, r.Unrelated)
		}
		for _, w := range r.Waves {
			if w.Handshakes == 0 || w.Handshakes > handshakes {
				t.Errorf("%d nodes, %s, peak handshakes: got %d, want 1 to %d", nodes, w.Name, w.Handshakes, handshakes)
			}
			if w.FetchesMost != 1 {
				t.Errorf("%d nodes, %s, fetches of one description: got %d, want 1", nodes, w.Name, w.FetchesMost)
			}
		}
	}
}

func TestShapeOf(t *testing.T) {
	for nodes, want := range map[int]Shape{10: {2, 5, 1}, 100: {10, 5, 2}, 1000: {50, 5, 4}, 0: {}, -40: {}, 15: {}} {
		if got, err := ShapeOf(nodes); got != want || (err != nil) != (want == Shape{}) {
			t.Errorf("%d nodes: got %+v and error %v, want %+v", nodes, got, err, want)
		}
	}
}
