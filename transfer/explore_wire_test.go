package transfer

import (
	"crypto/sha256"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// wire models the data connection from a sender to a receiver, with its grant and the
// data that has landed. It has one stripe, so writes land in order.
type wire struct {
	generation uint8
	state      wireState
	grant      wireGrant
	unsure     bool  // this generation carried a write that ended as unknown
	landed     uint8 // bit mask of pieces
	flying     [4]flown
	ghosts     [4]flown // writes with an unknown result, which may land until the fence
}

type flown struct{ write, piece uint8 }

type wireState uint8

const (
	wireUp     wireState = iota
	wireBroken           // not fenced yet
	wireOver             // fenced, and one side is dead
)

type wireGrant uint8

const (
	grantNone wireGrant = iota
	grantInForce
	grantLeftOpen // revoked, and the provider could not close it
	grantShut
)

// letsIn reports whether the receiver would accept a write.
func (w *wire) letsIn() bool { return w.grant == grantInForce || w.grant == grantLeftOpen }

func push(list *[4]flown, f flown) {
	for i := range list {
		if list[i].write == 0 {
			list[i] = f
			return
		}
	}
	panic("more than four writes on a wire")
}

// pull removes and returns the first write.
func pull(list *[4]flown) flown {
	f := list[0]
	copy(list[:], list[1:])
	list[3] = flown{}
	return f
}

// breaks ends the connection. Writes in flight may still land.
func (w *wire) breaks() {
	if w.state == wireUp {
		w.state = wireBroken
	}
}

func (w *wire) clearGhosts() { w.ghosts = [4]flown{} }

// notice is a local event about a wire.
type notice struct {
	kind       noticeKind
	wire       uint8
	write      uint8
	generation uint8
	outcome    rdma.Outcome
	flag       bool
}

type noticeKind uint8

const (
	noticeWritten noticeKind = iota
	noticeNotTaken
	noticeArrived
	noticeRevoked   // flag: closed
	noticeFenced    // flag: for the sender
	noticeRenewed   // flag: for the sender
	noticeInstalled //
	noticeLost      // write: index of the lost engine
	noticeMeta      // flag: the row belongs to this room
)

func (c *fixture) generation(wire, number uint8) rdma.Generation {
	return rdma.Generation{Number: uint64(number), Low: uint64(number), High: uint64(wire)}
}

func (c *fixture) grantOf(wire uint8) rdma.GrantID {
	for id, w := range c.grantee {
		if w == int(wire) {
			return id
		}
	}
	panic("a wire without a grant")
}

// noticeEvent returns the event ID of a notice.
func (c *fixture) noticeEvent(n notice) eventID {
	id, ok := c.notices[n]
	if !ok {
		id = c.event(c.noticed(n))
		c.notices[n] = id
	}
	return id
}

func (c *fixture) noticed(n notice) Event {
	g := c.generation(n.wire, n.generation)
	peer := func() []messages.Engine { // the recipient's peer
		if n.flag {
			return []messages.Engine{c.engines[c.pairs[n.wire][1]].id}
		}
		return []messages.Engine{c.engines[c.pairs[n.wire][0]].id}
	}
	one := rdma.Arrival{Count: 1}
	switch n.kind {
	case noticeWritten:
		ev := Written{Write: rdma.WriteID(n.write), Generation: g, Outcome: n.outcome}
		if n.outcome == rdma.Landed {
			ev.Arrivals = []rdma.Arrival{one}
		} else {
			ev.Err = errDown
		}
		return ev
	case noticeNotTaken:
		return NotTaken{Write: rdma.WriteID(n.write), Err: errDown}
	case noticeArrived:
		return Arrived{Grant: c.grantOf(n.wire), Generation: g, Arrival: one, Bytes: 1}
	case noticeRevoked:
		return Revoked{Grant: c.grantOf(n.wire), Closed: n.flag}
	case noticeFenced:
		return Fenced{Engines: peer(), Generation: g}
	case noticeRenewed:
		return NewGeneration{Engines: peer(), Number: uint64(n.generation)}
	case noticeInstalled:
		return GrantInstalled{Grant: c.grantOf(n.wire)}
	case noticeLost:
		return PeerLost{Engine: c.engines[n.write].id, Cause: &messages.Cause{Kind: messages.CauseKind_CAUSE_PEER_LOST, Text: "it died", Origin: "gossip"}}
	case noticeMeta:
		if n.flag {
			return MetaRead{Room: c.room}
		}
		return MetaRead{}
	}
	panic("no such notice")
}

func (c *canon) sum() (key [16]byte) {
	sum := sha256.Sum256(c.out)
	copy(key[:], sum[:])
	return key
}
