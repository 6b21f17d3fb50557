package pairing

import (
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// LinkEvent is an input to a Link.
type LinkEvent interface{ linkEvent() }

type (
	// EnvelopeReceived carries an envelope routed to this Link. The Link checks its
	// source and destination.
	EnvelopeReceived struct{ Envelope *messages.Envelope }

	// Submit asks the Link to send a *messages.Room, *messages.Catalog,
	// *messages.CatalogAck, *messages.Readiness or *messages.ReadinessAck. The Link sends
	// it immediately or emits NotSent. Resending is up to the submitter.
	Submit struct{ Body any }

	// Connected reports that the generation's session is ready for writes.
	Connected struct{ Generation rdma.Generation }

	// Disconnected reports that the generation's session broke or could not be
	// established. The Link then fences it.
	Disconnected struct {
		Generation rdma.Generation
		Err        error
	}

	// Fenced answers FenceSession.
	Fenced struct {
		Generation rdma.Generation
		Open       []rdma.OpenGrant
	}

	// FenceWanted asks the Link to end a generation; zero means the current one.
	// FencedHere answers it. Concurrent requests share one fence. Even if nothing is left
	// to fence, the Link asks the provider which grants are still open.
	FenceWanted struct {
		Generation rdma.Generation
		Reason     string
		Kind       FenceKind
	}

	// Progress reports traffic on the data path, which proves that the peer is alive.
	Progress struct {
		Long bool // a write, or a part of one, has landed that is longer than any packet
	}

	// Served reports that a room of a pair which needs the Link has completed, whether or not its bytes have crossed the Link.
	Served struct{}

	// GossipDown reports that, according to gossip, the peer died, left or was replaced.
	// Its writes may still land, so the Link fences before it closes.
	GossipDown struct{ Cause *messages.Cause }

	// Silent reports that a suspect peer counts as dead after gossip's direct probe.
	// If the link is still suspect, the Link treats this like GossipDown. That saves the
	// rounds that gossip needs to declare a node dead. A larger cluster needs more rounds.
	Silent struct{ Cause *messages.Cause }

	// Open starts a handshake if the Link is idle. Unless a room needs it, the Link goes idle
	// again as soon as it is up.
	Open struct {
		Afresh bool // choose the provider by preference, instead of keeping the last one
	}

	// Prefer names a provider that reaches the GPUs of both nodes, or withdraws it with "". The Link changes to
	// that provider if the peer prefers it too.
	Prefer struct{ Provider string }

	// Keep names the provider without which the pairs of the two nodes would be refused, or withdraws it with "". After a
	// failure, the Link redials that provider for some time before it falls back.
	Keep struct{ Provider string }

	// Use reports that a room depends on the peer. The Link comes up, and stays up until it
	// has emitted Unused. A room's message has the same effect.
	Use struct{}

	// Hold reports whether something other than a room needs the Link. The Link stays up while
	// Held is true. When the hold ends, the Link may go idle without waiting for Limits.IdleAfter.
	Hold struct{ Held bool }

	// Probe checks whether the peer responds. Probed answers it within
	// Limits.ProbeTimeout.
	Probe struct{}

	// Leave reports that this node is about to stop and that its rooms have ended. The
	// Link sends Bye, emits Left within Limits.LeaveTimeout, and then emits Closed.
	Leave struct{ Reason string }

	// Tick reports that the Deadline has been reached. It is also a DirectoryEvent.
	Tick struct{}
)

func (EnvelopeReceived) linkEvent() {}
func (Submit) linkEvent()           {}
func (Connected) linkEvent()        {}
func (Disconnected) linkEvent()     {}
func (Fenced) linkEvent()           {}
func (FenceWanted) linkEvent()      {}
func (Progress) linkEvent()         {}
func (Served) linkEvent()           {}
func (GossipDown) linkEvent()       {}
func (Silent) linkEvent()           {}
func (Probe) linkEvent()            {}
func (Leave) linkEvent()            {}
func (Tick) linkEvent()             {}
func (Open) linkEvent()             {}
func (Use) linkEvent()              {}
func (Hold) linkEvent()             {}
func (Prefer) linkEvent()           {}
func (Keep) linkEvent()             {}
