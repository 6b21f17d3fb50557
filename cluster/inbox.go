package cluster

import (
	"bytes"
	"encoding/binary"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// note is an input to the view, from a callback of memberlist or from a probe.
type note struct {
	kind   noteKind
	name   string // gossip name
	gossip string // address
	meta   []byte // or the payload of a packet
	death  *note  // for noteUnresponsive: gossip's report of the death
	member Member // for noteHere and noteActorsHere
}

type noteKind uint8

const (
	noteAlive noteKind = iota
	noteGone
	noteUnresponsive // declared dead, and did not answer a direct probe either
	noteGoodbye
	noteLook       // check again for a route to the node
	noteHere       // the node claims the gossip address of a member, and answered there
	noteActorsHere // likewise, for the actor address
	noteNotReached // another node does not reach this one
	noteAnnounced  // a node sent its metadata directly
	noteAck        // a node answered a probe of memberlist
	noteEchoRequest
	noteEchoReply
)

// inbox queues notes for Gossip.run. put never blocks, because memberlist's callbacks hold its lock.
type inbox struct {
	wake chan struct{} // has capacity 1
	mu   struct {
		sync.Mutex
		notes  []note
		closed bool
	}
}

func newInbox() *inbox { return &inbox{wake: make(chan struct{}, 1)} }

func (b *inbox) put(n note) {
	b.mu.Lock()
	if !b.mu.closed {
		b.mu.notes = append(b.mu.notes, n)
	}
	b.mu.Unlock()
	b.ring()
}

func (b *inbox) ring() {
	select {
	case b.wake <- struct{}{}:
	default:
	}
}

// take waits for notes. After close it returns false and drops the remaining notes.
func (b *inbox) take() ([]note, bool) {
	for range b.wake {
		b.mu.Lock()
		notes, closed := b.mu.notes, b.mu.closed
		b.mu.notes = nil
		b.mu.Unlock()
		if closed {
			return nil, false
		}
		if len(notes) > 0 {
			return notes, true
		}
	}
	return nil, false
}

func (b *inbox) close() {
	b.mu.Lock()
	b.mu.closed = true
	b.mu.Unlock()
	b.ring()
}

// goodbye starts the message of a leaving node, followed by its gossip name. memberlist's callbacks do not
// distinguish leaving from dying.
const goodbye = "\x01bye "

// delegate receives memberlist's callbacks. They hold its lock, so it only queues copies.
type delegate struct {
	meta   *atomic.Pointer[[]byte]
	digest *atomic.Uint64
	inbox  *inbox
	load   *loadMeter
	left   func() []string // see Gossip.leavers
}

var (
	_ memberlist.Delegate      = delegate{}
	_ memberlist.EventDelegate = delegate{}
	_ memberlist.PingDelegate  = delegate{}
)

// NodeMeta returns this node's metadata, at most MetaMax bytes.
func (d delegate) NodeMeta(int) []byte { return *d.meta.Load() }

// payloads lists the messages that carry a payload after a prefix, with its size limit.
var payloads = []struct {
	prefix string
	kind   noteKind
	limit  int
}{
	{announcePrefix, noteAnnounced, MetaMax},
	{notReached, noteNotReached, complaintMost},
	{echoRequestPrefix, noteEchoRequest, MetaMax},
	{echoReplyPrefix, noteEchoReply, MetaMax},
}

// NotifyMsg receives this package's own messages, and ignores unknown ones.
func (d delegate) NotifyMsg(b []byte) {
	if name, ok := strings.CutPrefix(string(b), goodbye); ok {
		d.inbox.put(note{kind: noteGoodbye, name: name})
	}
	for _, p := range payloads {
		if payload, ok := bytes.CutPrefix(b, []byte(p.prefix)); ok && len(payload) <= p.limit {
			d.inbox.put(note{kind: p.kind, meta: bytes.Clone(payload)})
		}
	}
}

// AckPayload returns the digest of this node's state.
func (d delegate) AckPayload() []byte { return binary.BigEndian.AppendUint64(nil, d.digest.Load()) }

// NotifyPingComplete reports an ack that arrived within ProbeTimeout.
func (d delegate) NotifyPingComplete(n *memberlist.Node, took time.Duration, payload []byte) {
	d.load.recordRoundTrip(time.Now(), took)
	d.inbox.put(note{kind: noteAck, gossip: n.Address(), meta: bytes.Clone(payload)})
}

// GetBroadcasts returns no broadcasts.
func (d delegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState passes goodbyes on, one in each line. A node that is killed right after its goodbye stays in memberlist's
// state until its probes fail, so a node that joins meanwhile would take it for a member, and then for dead. memberlist
// does not hold its lock during this call.
func (d delegate) LocalState(bool) (state []byte) {
	for _, name := range d.left() {
		state = append(state, goodbye+name+"\n"...)
	}
	return state
}

// MergeRemoteState receives the LocalState of another node, after that node's members.
func (d delegate) MergeRemoteState(state []byte, _ bool) {
	for line := range bytes.SplitSeq(state, []byte("\n")) {
		d.NotifyMsg(line)
	}
}

// NotifyJoin reports a live node.
func (d delegate) NotifyJoin(n *memberlist.Node) { d.put(noteAlive, n) }

// NotifyUpdate reports changed metadata.
func (d delegate) NotifyUpdate(n *memberlist.Node) { d.put(noteAlive, n) }

// NotifyLeave reports a node that has died or left.
func (d delegate) NotifyLeave(n *memberlist.Node) { d.put(noteGone, n) }

func (d delegate) put(kind noteKind, n *memberlist.Node) {
	d.inbox.put(note{kind: kind, name: n.Name, gossip: n.Address(), meta: bytes.Clone(n.Meta)})
}
