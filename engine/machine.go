package engine

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transfer"
	"kvferry/transport/rdma"
)

// Config describes the engine of a Machine.
type Config struct {
	Self     messages.Engine
	Role     messages.Role
	Layout   *kv.Instance
	MetaRows uint32
	Limits   Limits          // with defaults filled in by Resolve
	Rooms    transfer.Limits // with defaults filled in by Resolve
	Naming   *Naming         // nil for a pooled engine
	Ring     bool            // the engine itself copies its cache
	Reports  bool            // emit a *Report for each result
	Remedy   string          // what lets other servers join, if the node has no key of the operator

	NewTag     func() uint64       // returns a number that is unique within the node
	NewGrantID func() rdma.GrantID // called by rooms, so it must be safe for concurrent use

	// Landings knows the time of the last WritesLand for each node. Rooms read it concurrently.
	Landings transfer.Landings
}

// Naming holds the settings of an engine that names its own pages.
type Naming struct {
	ValueBytes int  // size of the Value of a last chunk
	ValuesVary bool // decode also accepts a shorter Value
	Hashes     bool // requests must carry the hash of their prompt
	Offers     bool // prefill sends Offered notices, and decode passes the notices on to its caller
	Layers     int  // one more than the engine's last layer; 0 if unknown

	Contacts Contacts // nil if the node joins nobody on a request's word

	// Held lists, oldest first, the rooms of an earlier attachment that may still touch this engine's
	// memory. A Freed call follows for each of these rooms.
	Held []Held
}

// Held lists the pages of a room that is not quiet.
type Held struct {
	Handle Handle
	Pages  []kv.PoolTable
}

// Machine makes the decisions of one engine.
//
// Invariants, after every Step:
//
//  1. Every request gets exactly one result.
//  2. A page that a room may write has one owner. The page is free only after the room has released it.
//     In a pooled engine, the caller must also have freed the page.
//  3. A crashed room releases its pages only after its writes are quiesced and its grants are closed.
//  4. An outcome is recorded before any message carries it.
//  5. When a request fails, the other side is notified, even if the two sides have exchanged no
//     message about the request.
//  6. A request's time limit counts from its call, wherever the request waits. In a naming prefill
//     engine, the limit restarts at the last chunk.
type Machine struct {
	*Router
	config Config
	kind   kind
	now    time.Time
	wake   time.Time // when the next Tick is due

	attached, draining bool
	partners           *Partners       // nil until the registry has told them
	displaced          *messages.Cause // why the engine has lost its place to another one, if it has

	arrival  time.Time // of the newest request
	requests map[messages.RoomID]*request
	queue    Waiting[*request]              // requests without a room: they look for their prefill, or wait for pages
	asked    map[messages.RoomID][]*inquiry // requests that are queued at other engines

	// Naming engines only.
	handles  map[Handle]*request
	numbers  numbers
	expected expectations      // decode
	starved  Starved           // prefill
	ready    map[string]Pair   // by peer instance
	heard    time.Time         // the latest sign of life; see silence.go
	silent   []messages.Engine // of all instances

	// Decode only.
	votes    *transfer.EarlyVotes
	prefills instances
	agenda   agenda
	served   map[string]sighting        // the prefill instance behind each name and address, even if it has gone; see noteAlias
	foundAt  map[string]string          // by prefill instance: the contact address of the last request that it had
	parted   map[string]*messages.Cause // by prefill instance: why its pair has ended, until it forms again

	// Prefill only.
	unopened   int                   // rooms without a caller
	reserved   int                   // the bytes that those rooms have reserved; see unopened.go
	backlogged map[replica]time.Time // decode replicas that take no requests, each with the time at which its entry expires
}

// New returns the machine of an engine that is being attached.
func New(c Config) *Machine {
	m := &Machine{
		Router: NewRouter(c.Self, c.Role, c.Limits), config: c,
		requests: map[messages.RoomID]*request{},
		handles:  map[Handle]*request{},
		votes:    transfer.NewEarlyVotes(c.Rooms), prefills: instances{}, served: map[string]sighting{}, foundAt: map[string]string{}, ready: map[string]Pair{},
		asked: map[messages.RoomID][]*inquiry{}, backlogged: map[replica]time.Time{}, parted: map[string]*messages.Cause{},
	}
	pools := NewPools(c.Layout, c.Self.Rank, c.MetaRows)
	if m.naming() {
		n := &naming{m: m, pages: pagesOf(c.Layout, c.Self.Rank), sizes: pools}
		n.inherit(c.Naming.Held)
		m.kind = n
	} else {
		m.kind = &pooled{m: m, pools: pools}
	}
	return m
}

// Step handles one event and returns the effects. now must never go backwards.
func (m *Machine) Step(now time.Time, ev Event) []Effect {
	m.now = now
	switch ev := ev.(type) {
	case Call, *OpenSend, *OpenReceive, *SendChunk, *AbortRoom, *FreePages:
		m.kind.onCall(ev)
	case *FromPeer:
		m.onMessage(ev)
	case *RoomEffects:
		m.onRoomEffects(ev)
	case *RoomExited:
		m.onRoomExited(ev.Room)
	case *RoomQuiesced:
		m.onQuiesced(ev)
	case *GrantRevoked:
		m.onRevoked(ev)
	case *WriteDone, *WriteNotTaken, *GrantInstalled, *GrantArrived, *Summed, *Unscattered: // the room of these events no longer runs
	case *WritesLand: // rooms read Config.Landings
	case Attached:
		m.attached = true
		for _, q := range m.handles { // inherited requests count their age from the Attached event
			q.since = cmp.Or(q.since, now)
		}
	case Draining:
		m.draining = true
		m.failWatches()
	case *AbortAll:
		m.onAbortAll(ev)
	case *pairing.SilentEngines:
		m.setSilent(ev.Engines, slices.Contains(m.silent, m.self))
	case *Partners:
		m.partners = ev
	case *StallLimits:
		m.config.Limits.StallAfter, m.config.Limits.StalledShare, m.config.Limits.SilenceTimeout = ev.After, ev.Share, ev.Silence
		m.wakeFrom(now) // the pending Tick was scheduled for the old limits
	case Stopped:
		m.onStopped()
	case Tick:
		m.onTick()
	default:
		if !m.OnLink(ev) {
			m.emit(unknownEvent(ev))
		}
		m.onPeers(ev)
	}
	m.kind.serve()
	return m.Flush()
}

func unknownEvent(ev Event) Ignored {
	return Ignored{"the engine does not know the event", fmt.Sprintf("%T", ev)}
}

// Deadline returns when the next Tick is due, or the zero time.
func (m *Machine) Deadline() time.Time { return m.wake }

// Idle reports whether no room is open, and no request waits for pages or to be begun. The queued requests of a naming
// decode engine do not count: they wait only to learn their prefill instance and DP rank.
func (m *Machine) Idle() bool {
	return len(m.Rooms) == 0 && (m.naming() && !m.prefill || m.queue.Len() == 0)
}

func (m *Machine) naming() bool { return m.config.Naming != nil }

// wakeBy schedules a Tick no later than at. The zero time schedules no Tick.
func (m *Machine) wakeBy(at time.Time) { m.wake = earliest(m.wake, at) }

// wakeFrom schedules a Tick like wakeBy, but at least inquiryPause ahead, so that work is batched.
func (m *Machine) wakeFrom(at time.Time) { m.wakeBy(m.now.Add(max(at.Sub(m.now), inquiryPause))) }

// earliest returns the earlier of two times, where the zero time means never.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

func (m *Machine) onTick() {
	m.wake = time.Time{}
	for _, q := range m.queue.Expired(m.now) {
		m.abort(q, m.kind.timedOut(q))
	}
	m.watchSilence()
	m.kind.serve()
	if m.prefill {
		m.shed()
		m.endLeases()
	} else {
		m.reviewDue()
	}
	m.wakeBy(m.queue.Due())
}

// onPeers applies a change of the other instances to the requests. The Router has already applied the
// change to the rooms.
func (m *Machine) onPeers(ev Event) {
	switch ev := ev.(type) {
	case *pairing.PairUp:
		m.onPair(Pair{Prefill: ev.Pairing.Prefill, Decode: ev.Pairing.Decode, Ready: true, Verified: ev.Verified})
	case *PairWaiting:
		m.onPair(Pair{Prefill: ev.Prefill, Decode: ev.Decode, Reasons: []*messages.Reason{{Field: "link", Text: ev.Why}}})
	case *pairing.PairDown:
		m.onParted(ev)
		m.onPair(Pair{Prefill: ev.Prefill, Decode: ev.Decode, Reasons: []*messages.Reason{{Field: "roster", Text: ev.Cause.GetText()}}})
	case *PairUnfit:
		pair := Pair{Prefill: ev.Prefill, Decode: ev.Decode}
		if ev.Found != nil {
			pair.Reasons = ev.Found.Reasons
		}
		if ev.Cause == nil {
			pair.Reasons = []*messages.Reason{{Field: "roster", Text: "an instance has changed or gone"}}
		}
		if peer, _ := m.peerIn(ev.Prefill, ev.Decode); ev.Cause != nil || m.Pairs[peer] == nil {
			m.onPair(pair)
		}
	case *pairing.Seen:
		m.onSeen(ev)
	case *pairing.EngineLost:
		if ev.Engine == m.self {
			m.displaced = ev.Cause
		}
		m.onContactLost(ev)
		m.onRankLost(ev)
	}
}

func (m *Machine) onPair(p Pair) {
	peer, ours := m.peerIn(p.Prefill, p.Decode)
	if !ours {
		return
	}
	if p.Ready {
		delete(m.parted, peer)
	}
	m.kind.onPair(peer, p)
	m.findAll()
}

func (m *Machine) onAbortAll(ev *AbortAll) {
	m.draining = true
	cause := m.cause(messages.CauseKind_CAUSE_DETACHED, "%s", ev.Why)
	aborted := m.queue.Len()
	for r := range m.Each {
		if r.Outcome == nil && !r.cleanup {
			m.deliver(r, transfer.Abort{Cause: cause})
			if r.request != nil || m.requests[r.ID] == nil { // otherwise the room's request is queued, and is already counted
				aborted++
			}
		}
	}
	for _, q := range m.queue.Remove(func(*request) bool { return true }) {
		m.abort(q, cause)
	}
	m.emit(Callback(func() { ev.Aborted(aborted) }))
}

// onStopped ends all requests. It does not release the pages that rooms still hold: the supervisor of the
// engine's actor first has to end what the rooms had in flight.
func (m *Machine) onStopped() {
	m.draining = true
	cause := m.cause(messages.CauseKind_CAUSE_DETACHED, "engine %s was detached", m.self)
	if m.displaced != nil {
		cause = m.cause(cause.Kind, "%s: %s", cause.Text, m.displaced.Text)
	}
	for _, q := range m.queue.Remove(func(*request) bool { return true }) {
		m.abort(q, cause)
	}
	for r := range m.Each {
		if r.Outcome == nil && r.started.voted {
			r.Outcome = &messages.Outcome{Cause: m.cause(messages.CauseKind_CAUSE_UNKNOWN_OUTCOME, "%s after its vote; the decider knows how the room ended", cause.Text)}
		} else if r.Outcome == nil {
			r.Outcome = &messages.Outcome{Cause: cause}
		}
		m.drop(r.ID, r.from, r.Outcome.GetCause(), nil)
		r.request.noteTimes(r.started)
		m.finish(r.request, &Ended{Outcome: r.Outcome})
	}
	m.wake = time.Time{}
}
