package pairing

import (
	"kvferry/messages"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// LinkConfig configures a Link.
type LinkConfig struct {
	Self, Peer messages.Node // must differ
	Cluster    string        // cluster label; must be equal on both nodes

	// Endpoints lists this node's endpoints, with the preferred provider first.
	Endpoints []*messages.Endpoint

	// FirstNumber must be at least the highest envelope number that an earlier Link
	// between the same incarnations used. Nanoseconds since the node started will do,
	// because no Link sends that fast. If FirstNumber is too low, the peer drops this
	// Link's envelopes until this Link learns the right number from the peer's Hello or
	// Ping.
	FirstNumber uint64

	// FirstGeneration must be at least the highest generation that an earlier Link
	// between the same incarnations connected, because providers refuse generations older
	// than a fenced one. The maximum over all peers will do.
	FirstGeneration uint64

	// Unfenced lists generations that an earlier Link to this peer connected but did not
	// finish fencing. The new Link fences them first.
	Unfenced []rdma.Generation

	// Home is what Link.Home returned at the end of an earlier Link to this peer, or "".
	Home string

	// Nonce returns an unpredictable number that does not repeat. It also supplies
	// jitter.
	Nonce func() uint64

	// VersionMin and VersionMax give the supported protocol versions. If VersionMax is
	// zero, both come from package messages.
	VersionMin, VersionMax uint32

	Limits Limits

	// OnDemand makes the Link start idle, and go idle whenever no room needs it. Only such a
	// Link emits Requested, Unused and Idle.
	OnDemand bool
}

// DirectoryConfig configures a Directory.
type DirectoryConfig struct {
	Self messages.Node

	// FirstVersion must be at least the highest catalog version and readiness sequence
	// that an earlier Directory of this node incarnation used. Nanoseconds since the node
	// started will do.
	FirstVersion uint64

	// SeeAll makes the Directory emit Seen for every prefill instance, not only for those whose
	// engines choose their own pages (see kv.FactPages).
	SeeAll bool

	// Paths, if set, keeps pairs from being ready while their provider or path is slower than it requires.
	Paths *paths.Policy

	Limits Limits
}

// PairStatus describes a pair of instances for status output.
type PairStatus struct {
	Prefill, Decode string
	State           PairState

	// The known and the expected number of engines in each instance.
	PrefillHave, PrefillWant int
	DecodeHave, DecodeWant   int

	// A hash is zero while its roster is incomplete.
	PrefillRoster, DecodeRoster messages.RosterHash

	// Reasons lists why the pair accepts no new rooms.
	Reasons []*messages.Reason

	// Paths lists the ways that the caches of this node's engines take. It is empty until their links have been up.
	Paths []PathStatus
}

// PathStatus describes a way that caches take between two instances.
type PathStatus struct {
	Provider string
	Path     string // mapped, peer, fabric, direct or ring
	Why      string // for ring: why not direct

	Unchecked string // why its rooms are not verified; empty if they are
	Unlinked  string // why the path is not peer or fabric; empty if the GPUs have no link and no setting asks for one

	// For ring over shm, one of these is set.
	HostOutbox bool   // decode reads prefill's outbox in host memory
	Copied     string // why prefill's node copies each slot instead

	WhyCode, UnlinkedCode string // for programs; most reasons have no code

	FellBack bool // a faster path or RDMA is allowed and present, but does not work
}

// PairState is the state of a pair of instances.
type PairState uint8

const (
	// Gathering means that a roster is incomplete, or waits for a replaced engine to be
	// fenced.
	Gathering PairState = iota + 1
	// Mismatched means that the two deployments are incompatible.
	Mismatched
	// Waiting means that a link is down or suspect, that another node is not ready, or that the
	// provider or path is slower than required.
	Waiting
	// Ready means that the pair accepts new rooms.
	Ready
)

func (s PairState) String() string {
	switch s {
	case Gathering:
		return "gathering"
	case Mismatched:
		return "mismatched"
	case Waiting:
		return "waiting"
	case Ready:
		return "ready"
	}
	return "unknown"
}

// EngineStatus describes an engine for status output.
type EngineStatus struct {
	Engine messages.Engine
	Role   messages.Role
	Node   messages.Node
	Local  bool
	State  EngineState
	Text   string // why the engine is rejected or not yet in service
	Silent bool   // see EngineSilent
}

// EngineState says whether an engine is on the roster of its instance.
type EngineState uint8

const (
	// Enrolled means that the engine is on the roster.
	Enrolled EngineState = iota + 1
	// Fencing means that the engine is on the roster, but cannot be paired until its
	// predecessor is fenced.
	Fencing
	// Contending means that the engine waits while the holder of its position is probed or
	// detached.
	Contending
	// Turned means that the engine was rejected. It is reconsidered when its position or its
	// instance's roster changes.
	Turned
)

func (s EngineState) String() string {
	switch s {
	case Enrolled:
		return "enrolled"
	case Fencing:
		return "fencing"
	case Contending:
		return "contending"
	case Turned:
		return "refused"
	}
	return "unknown"
}
