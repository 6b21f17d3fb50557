package cluster

import (
	"time"

	"go.uber.org/zap"

	"kvferry/internal/mtu"
)

// Gossip's packets are small, so it passes a hop whose MTU stops the actors' messages or handshakes.

// LargePacketsLost is the reason that logs and commands give for such a path.
const LargePacketsLost = "small packets pass between the nodes, but large ones are lost: the MTU is the likely cause"

// checkMTU is the log's message for such a path.
const checkMTU = "the network to a node loses large packets: check the MTU of both hosts and of every hop between them"

// packetTest takes the place of a setting in the addressCheck of a path, and in its complaint.
const packetTest = "packets"

// LosesLargePackets reports whether this node or a member has found, within the last minute, that large packets are lost
// between the two.
func (g *Gossip) LosesLargePackets(m Member) bool { return g.lossy.has(m.String()) }

// ConnectionBroke tests whether large packets reach the member at an actor address, unless their loss is known. It does not block.
func (g *Gossip) ConnectionBroke(address string) {
	for _, m := range g.Members() {
		if m.Address == address && !g.LosesLargePackets(m) {
			g.queuePacketTest(m)
		}
	}
}

// queuePacketTest runs testPackets in the background.
func (g *Gossip) queuePacketTest(m Member) {
	g.queueCheck(m.Name, m.Incarnation, packetTest, g.testPackets)
}

// testPackets tests whether large packets to a member's actor port are lost while it answers gossip. If so, it tells the
// member, because only their sender can see the loss, and repeats the test later.
func (g *Gossip) testPackets(m Member) {
	if g.config.Transport != nil { // the network may be simulated
		return
	}
	areLost := mtu.LosesLargePackets(m.Address, g.stopped) && g.answers(m)
	if !areLost {
		return
	}
	g.noteLostPackets(m.String())
	g.complain(m, packetTest, m.Address, LargePacketsLost)
	time.AfterFunc(retestPacketsAfter, func() { g.queuePacketTest(m) })
}

// noteLostPackets records and logs that large packets are lost between this node and a member.
func (g *Gossip) noteLostPackets(member string) {
	g.lossy.record(member)
	isRepeated := g.again.checkAndRecord(checkMTU + member)
	if !isRepeated {
		g.log.Error(checkMTU, zap.String("member", member), zap.String("reason", LargePacketsLost))
	}
}
