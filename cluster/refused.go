package cluster

import (
	"io"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"go.uber.org/zap"
)

// refusalKept is how long a seed's refusal counts, in rounds of Timing.Rejoin. A seed is not tried in every round.
const refusalKept = 4

// joinResult is what an attempt to join says about the seed.
type joinResult uint8

const (
	notRefused joinResult = iota // it has answered, or was not reached
	hungUp                       // it has closed the connection, as a busy or stopping one does too
	unreadable                   // it has answered with another key, or with none
)

// resultOf classifies the text of a failed join. memberlist keeps no types.
func resultOf(text string) joinResult {
	switch {
	case isAboutKeys(text):
		return unreadable
	case strings.Contains(text, io.EOF.Error()), strings.Contains(text, syscall.ECONNRESET.Error()), strings.Contains(text, syscall.EPIPE.Error()):
		return hungUp
	}
	return notRefused
}

// isAboutKeys reports whether a text of memberlist says that two nodes do not share a key.
func isAboutKeys(text string) bool {
	text = strings.ToLower(text)
	return strings.Contains(text, "decrypt") || strings.Contains(text, "encrypted")
}

// joinFailure returns the cause of a failed join, from memberlist's error. It explains a refusal by the remedy, if there is one.
func joinFailure(err error, remedy string) (string, joinResult) {
	text := strings.TrimSpace(err.Error())
	text = text[strings.LastIndex(text, "\n")+1:]
	if _, cause, ok := strings.Cut(text, "failed to join "); ok {
		_, text, _ = strings.Cut(cause, ": ")
	}
	switch result := resultOf(text); {
	case result == notRefused:
		return text, result
	case remedy == "":
		return text + ": the seed probably has a different gossip key or cluster name", result
	default:
		return "it refuses this node: unless its cluster name differs, " + remedy, result
	}
}

// refusals holds the latest refusal of each seed.
type refusals map[string]refusal

type refusal struct {
	until  time.Time
	isSure bool // a single closed connection is no proof
}

// note records the result of a join, and reports whether the seed surely refuses this node.
func (r refusals) note(now time.Time, keep time.Duration, address string, result joinResult) bool {
	maps.DeleteFunc(r, func(_ string, one refusal) bool { return !now.Before(one.until) })
	_, isRepeated := r[address]
	delete(r, address)
	if result != notRefused {
		r[address] = refusal{now.Add(keep), result == unreadable || isRepeated}
	}
	return r[address].isSure
}

// sure returns the seeds that surely refuse this node.
func (r refusals) sure(now time.Time) []string {
	isOpen := func(address string) bool { return !r[address].isSure || !now.Before(r[address].until) }
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r)), isOpen)
}

// noteJoin records the result of a join, and logs the remedy once a minute while a seed refuses this node.
func (g *Gossip) noteJoin(address string, result joinResult) {
	// This host is always admitted, and another key gets an answer. So a node that hangs up here has another cluster name.
	at, _ := netip.ParseAddrPort(address)
	if g.config.Remedy == "" || result == hungUp && thisMachine.has(at.Addr()) {
		return
	}
	g.mu.Lock()
	isSure := g.mu.refusals.note(time.Now(), refusalKept*g.config.Timing.Rejoin, address, result)
	g.mu.Unlock()
	if !isSure || g.isStopped() {
		return
	}
	message := "another node refuses this one: unless their cluster names differ, " + g.config.Remedy
	isRepeated := g.again.checkAndRecord(message)
	if !isRepeated {
		g.log.Error(message, zap.String("gossip", address))
	}
}

// Refusing returns the gossip addresses of the seeds that refuse this node. It returns none without Config.Remedy.
func (g *Gossip) Refusing() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.refusals.sure(time.Now())
}
