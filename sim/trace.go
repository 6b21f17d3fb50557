package sim

import (
	"fmt"
	"time"

	"kvferry/messages"
)

// Line is one line of a trace.
type Line struct {
	At   time.Duration `json:"-"`
	Ms   float64       `json:"ms"`
	Who  string        `json:"who"`            // a node, an engine, or "" for the simulator itself
	Peer string        `json:"peer,omitempty"` // the other side
	Room string        `json:"room,omitempty"`
	What string        `json:"what"`
}

// Violation is an invariant that did not hold.
type Violation struct {
	Rule string        `json:"rule"` // the name of the rule in the package comment
	Text string        `json:"text"`
	At   time.Duration `json:"-"`
}

func (v *Violation) Error() string { return fmt.Sprintf("%s: %s (at %v)", v.Rule, v.Text, v.At) }

// trace adds a line to the trace, if tracing is on.
func (sim *simulation) trace(who, peer, room, format string, args ...any) {
	if sim.options.Story == nil {
		return
	}
	sim.options.Story(Line{
		At: sim.now, Ms: float64(sim.now.Microseconds()) / 1000, Who: who, Peer: peer, Room: room, What: fmt.Sprintf(format, args...),
	})
}

// fail records the first violation. The run stops after the current event.
func (sim *simulation) fail(rule, format string, args ...any) {
	if sim.failed != nil {
		return
	}
	if sim.scenario != "" {
		format = sim.scenario + ": " + format
	}
	sim.failed = &Violation{Rule: rule, Text: fmt.Sprintf(format, args...), At: sim.now}
	sim.trace("", "", "", "VIOLATION %s: %s", rule, sim.failed.Text)
}

// note mixes an event into the digest of the run.
func (sim *simulation) note(kind byte, numbers ...uint64) {
	h := sim.digest ^ uint64(kind)
	h = (h ^ uint64(sim.now)) * fnvPrime
	for _, n := range numbers {
		h = (h ^ n) * fnvPrime
		h ^= h >> 29
	}
	sim.digest = h
}

// The constants of the 64-bit FNV hash, which digests use.
const (
	fnvOffset = 14695981039346656037
	fnvPrime  = 1099511628211
)

// describe formats a message for the trace.
func describe(body any) string {
	switch b := body.(type) {
	case *messages.Inquire:
		return "Inquire: the queue is " + b.GetQueue().String()
	case *messages.Inquired:
		return fmt.Sprintf("Inquired: known %v, waiting %v, failed %v", b.GetKnown(), b.GetWaiting(), b.GetFailed() != nil)
	}
	return fmt.Sprintf("%T", body)[len("*messages."):]
}

func outcomeText(cause *messages.Cause) string {
	if cause == nil {
		return "complete"
	}
	return "failed: " + cause.Text
}
