package scale

import (
	"fmt"
	"strings"
	"time"
)

// Result holds the measurements of one cluster.
type Result struct {
	Shape     Shape
	Loads     []Load
	Waves     []Wave
	Unrelated int // actor messages between different instances of one role
}

// Traffic is what the average node sends. Bytes excludes the headers of IP, UDP, TCP and remoting.
type Traffic struct{ Messages, Bytes float64 }

// Load describes a steady state.
type Load struct {
	Rooms          int     // per second, in the whole cluster
	Gossip, Actors Traffic // per second
	Links          float64 // data sessions of the average node
}

// Wave describes the recovery from one disturbance.
type Wave struct {
	Name           string
	Whole          time.Duration // until every node knows all members and all its pairs are ready
	Quiet          time.Duration // until traffic is back at its idle level
	Gossip, Actors Traffic       // in total
	Handshakes     int           // the most that any node had begun within permitLeast, and not finished
	Fetches        float64       // how often a process received the same description, on average
	FetchesMost    int
}

// Tables formats results as Markdown.
func Tables(results []Result) string {
	var b strings.Builder
	header := func(cells ...string) {
		fmt.Fprintf(&b, "\n| %s |\n%s|\n", strings.Join(cells, " | "), strings.Repeat("|---", len(cells)))
	}
	header("nodes", "instances × DP × TP", "rooms/s", "gossip messages/s", "gossip bytes/s", "actor messages/s", "actor bytes/s", "links up")
	for _, r := range results {
		for _, l := range r.Loads {
			fmt.Fprintf(&b, "| %d | %d × %d × %d | %s |\n", r.Shape.nodes(), r.Shape.Instances, r.Shape.DP, r.Shape.TP, l.cells())
		}
	}
	header("nodes", "event", "whole after", "quiet after", "gossip kB", "actor messages", "actor kB", "peak handshakes", "fetches: mean, most")
	for _, r := range results {
		for _, w := range r.Waves {
			fmt.Fprintf(&b, "| %d | %s |\n", r.Shape.nodes(), w.cells())
		}
	}
	return b.String()
}

func (l Load) cells() string {
	return fmt.Sprintf("%d | %.1f | %.0f | %.1f | %.0f | %.1f", l.Rooms, l.Gossip.Messages, l.Gossip.Bytes, l.Actors.Messages, l.Actors.Bytes, l.Links)
}

func (w Wave) cells() string {
	return fmt.Sprintf("%s | %.1f s | %.0f s | %.0f | %.0f | %.0f | %d | %.2f, %d", w.Name, w.Whole.Seconds(), w.Quiet.Seconds(),
		w.Gossip.Bytes/1e3, w.Actors.Messages, w.Actors.Bytes/1e3, w.Handshakes, w.Fetches, w.FetchesMost)
}
