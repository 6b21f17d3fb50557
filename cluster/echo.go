package cluster

import (
	"encoding/binary"
	"time"
)

// An echo is a request and a reply that measure a round trip, however slow. memberlist reports only acks
// that arrive within ProbeTimeout. Each echo packet holds a prefix, the time stamp of the request, and the
// gossip name of the packet's sender.
const (
	echoRequestPrefix = "\x01echo? "
	echoReplyPrefix   = "\x01echo! "
	echoStampSize     = 8
)

func (g *Gossip) echoPacket(prefix string, stamp time.Duration) []byte {
	return append(binary.BigEndian.AppendUint64([]byte(prefix), uint64(stamp)), gossipName(g.self)...)
}

func (g *Gossip) requestEcho(name, address string) {
	g.send(name, address, g.echoPacket(echoRequestPrefix, time.Since(g.load.start)))
}

// applyEchoLocked answers a request or records a reply. It ignores unknown senders.
func (g *Gossip) applyEchoLocked(n note) {
	if len(n.meta) < echoStampSize || g.isStopped() {
		return
	}
	stamp, name := time.Duration(binary.BigEndian.Uint64(n.meta)), string(n.meta[echoStampSize:])
	address := g.mu.live.nodes[name].address
	if death := g.mu.suspected[name]; death != nil {
		address = death.gossip
	}
	if address == "" {
		return
	}
	switch age := time.Since(g.load.start); {
	case n.kind == noteEchoRequest:
		g.asking.Go(func() { g.send(name, address, g.echoPacket(echoReplyPrefix, stamp)) })
	case 0 <= stamp && stamp <= age:
		g.load.recordRoundTrip(time.Now(), age-stamp)
		g.mu.echoed[name] = max(g.mu.echoed[name], stamp)
	}
}

// echoedSince reports whether a node has answered a request that was sent after t.
func (g *Gossip) echoedSince(name string, t time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.echoed[name] > t.Sub(g.load.start)
}
