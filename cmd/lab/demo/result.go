package demo

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"time"

	"kvferry/internal/report"
)

// Result is the outcome of a demo, in the form that -o json prints.
type Result struct {
	Rooms         int           `json:"rooms"`
	Failed        int           `json:"failed"`
	WrongBytes    uint64        `json:"wrong_bytes"`
	Bytes         uint64        `json:"bytes"` // received by the decode engines
	Seconds       float64       `json:"seconds"`
	GBPerS        float64       `json:"gb_per_s"`
	P50           float64       `json:"p50_ms"` // from the first chunk to completion at decode
	P99           float64       `json:"p99_ms"`
	PlannedCopies uint64        `json:"planned_copies"`
	Nodes         []nodeResult  `json:"nodes"`
	Failures      []roomFailure `json:"failures"`

	took []time.Duration // latencies of the completed rooms
}

type nodeResult struct {
	Name  string `json:"name"`
	Role  string `json:"role"`
	PID   int    `json:"pid"`
	Rooms int    `json:"rooms"`
	Bytes uint64 `json:"bytes"` // sent by a prefill node, or received by a decode node
}

// roomFailure describes a failed room. Room 0 stands for stray writes outside of all rooms.
type roomFailure struct {
	Room   uint64 `json:"room"`
	Reason string `json:"reason"`
}

func (r *Result) fail(room uint64, reason string) {
	if room > 0 {
		r.Rooms++
	}
	r.Failed++
	r.Failures = append(r.Failures, roomFailure{room, reason})
}

// add records a room that has ended.
func (r *Result) add(room *room) {
	r.Bytes += room.bytes
	r.PlannedCopies += room.copies
	r.WrongBytes += room.wrong.Bytes
	reason := room.reason
	switch {
	case room.death != "" && reason == "":
		reason = room.death
	case room.death != "":
		reason = room.death + "; " + reason
	case reason == "" && room.wrong.Bytes > 0:
		reason = fmt.Sprintf("%d wrong bytes, the first at %s", room.wrong.Bytes, room.wrong.First)
	}
	if reason != "" {
		r.fail(room.id, reason)
		return
	}
	r.Rooms++
	if room.sent > 0 && room.got > 0 {
		r.took = append(r.took, room.got-room.sent)
	}
}

// summarize computes the totals and percentiles.
func (p *runner) summarize() {
	r := p.result
	r.Seconds = p.last.Sub(p.started).Seconds()
	r.GBPerS = report.Ratio(float64(r.Bytes)/1e9, r.Seconds)
	slices.Sort(r.took)
	r.P50, r.P99 = report.Millis(report.Percentile(r.took, 50)), report.Millis(report.Percentile(r.took, 99))
	slices.SortStableFunc(r.Failures, func(a, b roomFailure) int { return cmp.Compare(a.Room, b.Room) })
	for _, n := range p.nodes {
		r.Nodes = append(r.Nodes, nodeResult{n.Name, n.Engine.Role, n.PID, n.rooms, n.bytes})
	}
}

// failuresShown bounds the failures in the text output. The JSON output lists all.
const failuresShown = 20

// WriteText prints the result as tables.
func (r *Result) WriteText(w io.Writer) {
	total := report.Table{{"rooms", "moved", "seconds", "GB/s", "p50", "p99", "planned copies", "wrong bytes", "failed"}}
	total.Add(r.Rooms, report.Bytes(r.Bytes), fmt.Sprintf("%.2f", r.Seconds), fmt.Sprintf("%.2f", r.GBPerS),
		report.Digits(r.P50)+" ms", report.Digits(r.P99)+" ms",
		report.Grouped(r.PlannedCopies), report.Grouped(r.WrongBytes), r.Failed)
	fmt.Fprint(w, total.Text("  "))
	fmt.Fprintf(w, "p50 and p99: from the first send of a room to its completion at decode\n\n")
	nodes := report.Table{{"node", "role", "pid", "rooms", "moved"}}
	for _, n := range r.Nodes {
		nodes.Add(n.Name, n.Role, n.PID, n.Rooms, report.Bytes(n.Bytes))
	}
	fmt.Fprint(w, nodes.Text("  "))
	if r.Failed == 0 {
		fmt.Fprintf(w, "\nEvery byte arrived where it belongs.\n")
		return
	}
	fmt.Fprintln(w, "\nfailures:")
	for _, f := range r.Failures[:min(len(r.Failures), failuresShown)] {
		what := fmt.Sprintf("room %d", f.Room)
		if f.Room == 0 {
			what = "memory"
		}
		fmt.Fprintf(w, "  %s: %s\n", what, f.Reason)
	}
	if more := len(r.Failures) - failuresShown; more > 0 {
		fmt.Fprintf(w, "  and %d more: -o json lists all\n", more)
	}
}
