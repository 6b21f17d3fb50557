package engine

import (
	"cmp"

	"kvferry/messages"
	"kvferry/messages/codes"
)

// Report describes one engine's side of a room. If Config.Reports is set, the Machine emits a *Report
// effect after each result.
type Report struct {
	Label
	Times
	Engine  messages.Engine
	Prefill bool
	Room    messages.RoomID
	Peer    string // the instance on the other side; empty while unknown
	Partner string // the instance for whose pair the room counts; unlike Peer, never a mere name from a request

	Unreachable bool // a link to the other side is suspect or down
	PeerLost    bool // the request has expired, and the instance on the other side is lost

	PeerTraceparent string // the Traceparent of the other side's Label, if the two sides have met

	Tokens, Prefix uint64
	Pages          int
	Bytes          uint64 // in a complete room, a repeated write counts once

	Outcome  *messages.Outcome // nil until the caller has the result
	Excused  bool
	WaitsFor string // set only in an Inspection
}

// First reports whether the engine is the first rank of its DP group. Counting only the reports of first
// ranks counts each room once per side.
func (r *Report) First() bool { return isFirst(r.Engine.Rank) }

// Representative reports whether to use this rank's stage durations for its whole side (prefill or decode).
// A complete room has exactly one representative rank per side.
//
// At prefill the representative is not always the first rank. If several ranks hold the same heads, the
// room number determines which of these ranks write. The other ranks are excused before any data moves.
func (r *Report) Representative() bool {
	return r.main || r.First() && !(r.Prefill && r.Outcome.GetComplete())
}

// ClassCaller is the class of a room that a caller gave up.
const ClassCaller = "caller"

// Class tells an operator where to look for the cause of a failure. The class is empty unless the room
// failed.
//
//	caller    an engine or its client gave up the request
//	late      one side did not open or compute the request in time
//	capacity  a pool or a queue was full
//	stalled   both sides had the request, but its data or votes stopped coming
//	network   a write failed, a link carried nothing or too little, or the request expired while a link to the other side did not work
//	peer      a node or an engine died or left
//	mismatch  the deployments or the requests of the two sides differ
//	corrupt   the bytes at decode were not those at prefill
//	bug       an engine or KVFerry broke the protocol
func (r *Report) Class() string {
	if r.Outcome == nil || r.Outcome.GetComplete() {
		return ""
	}
	switch r.Outcome.GetCause().GetCode() {
	case codes.Outage, codes.SlowLink:
		return "network"
	case codes.ClientError:
		return ClassCaller
	}
	switch r.Outcome.GetCause().GetKind() {
	case messages.CauseKind_CAUSE_ABORTED, messages.CauseKind_CAUSE_SUPERSEDED, messages.CauseKind_CAUSE_DECLINED:
		return ClassCaller
	case messages.CauseKind_CAUSE_EXPIRED:
		if r.PeerLost {
			return "peer"
		}
		if r.Unreachable {
			return "network"
		}
		if _, last := r.Split(r.Ended); last < StageTransfer {
			return "late"
		}
		return "stalled"
	case messages.CauseKind_CAUSE_NO_CAPACITY:
		return "capacity"
	case messages.CauseKind_CAUSE_NO_PROGRESS:
		return "stalled"
	case messages.CauseKind_CAUSE_TRANSPORT:
		return "network"
	case messages.CauseKind_CAUSE_PEER_LOST, messages.CauseKind_CAUSE_DETACHED, messages.CauseKind_CAUSE_ROSTER_CHANGED,
		messages.CauseKind_CAUSE_UNKNOWN_OUTCOME:
		return "peer"
	case messages.CauseKind_CAUSE_NOT_PAIRED, messages.CauseKind_CAUSE_PLAN_DIFFERS, messages.CauseKind_CAUSE_PROMPT_DIFFERS:
		return "mismatch"
	case messages.CauseKind_CAUSE_CORRUPT:
		return "corrupt"
	}
	return "bug"
}

// reportOf returns what the Machine knows of a request.
func (m *Machine) reportOf(q *request) *Report {
	r := &Report{
		Label: q.label, Times: q.times, Engine: m.self, Prefill: m.prefill, Room: q.id, Peer: m.peerOf(q),
		Tokens: q.prompt.Length, Prefix: q.prefix, Pages: PagesOf(q.at), Bytes: q.payload, Outcome: q.outcome,
	}
	r.Called, r.Computed = cmp.Or(q.since, m.now), q.computed // q.since is zero for an invalid call
	r.Called = r.Called.Add(-r.Queued)
	if q.room != nil {
		r.PeerTraceparent = q.room.peerTraceparent
	}
	r.Partner, r.Unreachable = m.partnerOf(q), m.unreachable(r.Peer)
	r.PeerLost = q.outcome.GetCause().GetKind() == messages.CauseKind_CAUSE_EXPIRED && m.whyPeerLost(q) != ""
	return r
}

// partnerOf returns the instance that a request is for, if that runs or has run. Otherwise it returns "".
func (m *Machine) partnerOf(q *request) string {
	name := cmp.Or(m.peerOf(q), m.meant(q.from))
	hasPair := m.Pairs[name] != nil || m.Unfit[name] != nil || q.room != nil && q.room.Pairing != nil
	if hasPair || m.prefill || m.served[name].instance == name {
		return name
	}
	return ""
}

// unreachable reports whether the pair with an instance lacks a link. If the instance is "", that must hold for every pair.
func (m *Machine) unreachable(instance string) bool {
	if len(m.paused)+len(m.suspects) == 0 {
		return false
	}
	lacksLink := false
	for peer, p := range m.Pairs {
		if instance != "" && peer != instance {
			continue
		}
		_, lacksLink = m.paused[peer]
		for node := range m.suspects {
			lacksLink = lacksLink || len(m.enginesAt(p, node)) > 0
		}
		if !lacksLink {
			return false
		}
	}
	return lacksLink
}

// peerOf returns the instance on the other side of a request, or "" if the instance is unknown.
func (m *Machine) peerOf(q *request) string {
	if r := m.Rooms[q.id]; r != nil && r.Peer != "" && (r.request == nil || r.request == q) {
		return r.Peer
	}
	if asked := m.asked[q.id]; m.prefill && len(asked) > 0 {
		return asked[0].from.Instance
	}
	if q.room != nil {
		return q.room.Peer
	}
	return q.from.Instance
}

// noteTimes copies the progress of a room whose actor has exited. q may be nil.
func (q *request) noteTimes(r *Room) {
	if q != nil && !q.ended {
		q.times.roomTimes, q.payload = r.times, r.bytes
	}
}

// report notes the result of a request and emits its Report.
func (m *Machine) report(q *request, o *messages.Outcome, excused bool) {
	q.outcome, q.times.Ended = o, m.now
	if m.config.Reports {
		r := m.reportOf(q)
		r.Excused = excused
		m.emit(r)
	}
}
