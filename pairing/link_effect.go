package pairing

import (
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// LinkEffect is an action that a Link asks its actor to carry out.
type LinkEffect interface{ linkEffect() }

type (
	// Transmit sends an envelope to the node at the peer's address, once.
	Transmit struct{ Envelope *messages.Envelope }

	// Connect starts a generation's session with the Link's peer. Connected or
	// Disconnected answers it. It must be carried out before any later Transmit, because
	// the peer may dial as soon as that envelope arrives. Endpoint is the peer's
	// endpoint, and is nil unless Dial is set.
	Connect struct {
		Provider   string
		Generation rdma.Generation
		Dial       bool
		Endpoint   []byte
	}

	// FenceSession fences a generation, even one unknown to the provider. Fenced answers
	// it.
	FenceSession struct{ Generation rdma.Generation }

	// Deliver passes on a received *messages.Room, *messages.Catalog,
	// *messages.CatalogAck, *messages.Readiness or *messages.ReadinessAck. Messages are
	// delivered at most once, in the order in which the peer sent them.
	Deliver struct{ Body any }

	// Up reports that the generation carries writes and that all lower ones are fenced on
	// both sides. Rooms then resend unacknowledged messages and may repost writes.
	Up struct {
		Generation  rdma.Generation
		Provider    string
		Preferred   bool   // the provider was chosen because of Prefer
		WhyIndirect string // why the provider of Prefer did not connect, if it was tried
		Blameless   bool   // the generation that was up before has ended for silence, or on purpose by both nodes
	}

	// Down reports that the generation accepts no more writes. FencedHere follows, and
	// then another Up unless the Link ends. Down also reports that an idle Link has failed to
	// come up; Generation may then be zero.
	Down struct {
		Generation rdma.Generation
		Cause      *messages.Cause
	}

	// Requested reports that the peer wants a first handshake. The Link waits for Open.
	Requested struct{}

	// Unused reports that no room has used the Link for Limits.IdleAfter. If a room still
	// depends on the peer, the actor must answer with a Use event.
	Unused struct{}

	// Idle reports that a generation that this node did not need has ended. If the peer still
	// needs one, the peer redials. FencedHere follows. The Link still carries messages, but no
	// longer watches the peer. A renewal (see FenceRenewal) also ends with Idle, and the Link then wakes at once.
	Idle struct{ Generation rdma.Generation }

	// SuspectChanged reports that the peer has stopped answering or has recovered.
	// Resends pause while it is suspect.
	SuspectChanged struct{ Suspect bool }

	// FencedHere reports that the generation moves no more bytes on this node, except
	// under the grants in Open. It is repeated if FenceWanted asks again. Others is true
	// if another generation is open or still being fenced. The other generation may write
	// under any grant that the provider's Revoke could not close, even one not listed in Open.
	FencedHere struct {
		Generation rdma.Generation
		Open       []rdma.OpenGrant
		Others     bool
	}

	// Lost reports that the peer's incarnation is gone, according to gossip or its own
	// Bye, or that the network to it carries nothing (see Limits.Outage). It is emitted at most once.
	Lost struct{ Cause *messages.Cause }

	// Probed answers Probe.
	Probed struct{ Alive bool }

	// NotSent reports that a submitted message could not be sent.
	NotSent struct {
		Body   any
		Reason string
	}

	// Misfit reports a rejected handshake, for example because the cluster labels differ
	// or there is no common version or provider. It is emitted once per cause. Ours is
	// true if this node rejected the peer, and false if the peer rejected this node.
	Misfit struct {
		Ours  bool
		Field string
		Got   string
		Want  string
	}

	// ProviderFailed reports that a provider could not connect, or cannot carry writes. It is
	// emitted once per reason. The Link then tries the next common provider.
	ProviderFailed struct{ Provider, Reason string }

	// Left answers Leave, once the peer has acknowledged the Bye or the wait has ended.
	Left struct{ Acknowledged bool }

	// Closed is the last effect: nothing is in flight, and every generation of
	// this Link is fenced.
	Closed struct{}
)

func (Transmit) linkEffect()       {}
func (Connect) linkEffect()        {}
func (FenceSession) linkEffect()   {}
func (Deliver) linkEffect()        {}
func (Up) linkEffect()             {}
func (Down) linkEffect()           {}
func (SuspectChanged) linkEffect() {}
func (FencedHere) linkEffect()     {}
func (Lost) linkEffect()           {}
func (Probed) linkEffect()         {}
func (NotSent) linkEffect()        {}
func (Misfit) linkEffect()         {}
func (ProviderFailed) linkEffect() {}
func (Left) linkEffect()           {}
func (Closed) linkEffect()         {}
func (Requested) linkEffect()      {}
func (Unused) linkEffect()         {}
func (Idle) linkEffect()           {}
