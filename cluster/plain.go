package cluster

import (
	"errors"

	"go.uber.org/zap"
)

// errNoTLS is why a node with Config.NeedsTLS refuses another. Its text travels in a complaint. A node that
// does not know the text logs it as the reason why its actor address is unreachable.
var errNoTLS = errors.New("a node that has only a key admits no member that shares a Go program's remoting, because that cannot prove the key. " +
	"In that program, keep the remoting off the node's actor port, and leave TLS, Certificates and Embed.Gossip out of Config. " +
	"Or give certificates to all nodes and to that remoting, or give all nodes contact networks in place of the key")

// refusePlainLocked logs that a node is refused for its lack of TLS, and has that node log it too.
func (g *Gossip) refusePlainLocked(m Member) {
	isRepeated := g.again.checkAndRecord("no TLS " + gossipName(m))
	if isRepeated || g.mu.closing {
		return
	}
	g.log.Error("refused a node without TLS: "+errNoTLS.Error(), zap.Stringer("member", m), zap.String("actors", m.Address))
	g.asking.Go(func() { g.complain(m, settingActors, m.Address, errNoTLS.Error()) })
}

// logRefusedAsPlain logs that another node refuses this one for its lack of TLS.
func (g *Gossip) logRefusedAsPlain(by string) {
	message := "another node refuses this one: " + errNoTLS.Error()
	isRepeated := g.again.checkAndRecord(message)
	if !isRepeated {
		g.log.Error(message, zap.String("by", by))
	}
}
