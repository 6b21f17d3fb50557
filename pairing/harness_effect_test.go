package pairing

import (
	"slices"
	"time"

	"kvferry/messages"
)

// carryOut carries out a Link effect.
func (n *node) carryOut(peer messages.Node, e LinkEffect) {
	w := n.w
	w.logf(kindOf(e), n, "%s", printLink(peer, e))
	switch e := e.(type) {
	case Transmit:
		n.transmit(peer, e.Envelope)
	case Connect:
		n.connect(peer, e)
	case FenceSession:
		n.fence(peer, e.Generation)
	case Deliver:
		n.deliver(peer, e.Body)
	case Up:
		n.checkUp(peer, e.Generation)
		n.up[peer] = e.Generation
		for _, p := range n.pairs {
			for _, m := range append(slices.Clone(p.PrefillEngine), p.DecodeEngine...) {
				if m.Node == peer {
					n.use(m)
				}
			}
		}
		n.post(LinkUp{Node: peer, Address: n.peerAddress[peer], Generation: e.Generation})
	case Down:
		delete(n.up, peer)
		n.post(LinkDown{Node: peer})
	case Idle:
		delete(n.up, peer)
		n.post(LinkIdle{Node: peer})
	case Requested:
		n.post(LinkRequested{Node: peer})
	case SuspectChanged:
		n.post(LinkSuspect{Node: peer, Suspect: e.Suspect})
	case FencedHere:
		n.post(LinkFenced(e.at(peer)))
	case Lost:
		n.post(LinkLost{Node: peer, Cause: e.Cause})
	case Probed:
		n.post(NodeProbed{Node: peer, Alive: e.Alive})
	case Closed:
		if s := n.sessions[peer]; s != nil {
			w.violate("%s: closed with generation %s of %s not fenced", n.id, s.gen, peer)
		}
		delete(n.links, peer)
	}
}

func (f FencedHere) at(peer messages.Node) LinkFenced {
	return LinkFenced{Node: peer, Generation: f.Generation}
}

// order carries out a Directory effect.
func (n *node) order(e DirectoryEffect) {
	n.w.logf("directory", n, "%s", printDirectory(e))
	switch e := e.(type) {
	case SendTo:
		n.w.after(0, func() { n.step(e.Node, Submit{Body: e.Body}) })
	case ProbeNode:
		if n.w.noProbes {
			return
		}
		if n.links[e.Node] == nil {
			n.w.after(0, func() { n.stepDirectory(NodeProbed{Node: e.Node}) })
			return
		}
		n.w.after(0, func() { n.step(e.Node, Probe{}) })
	case OpenLink:
		n.w.after(0, func() { n.step(e.Node, Open{}) })
	case FenceNode:
		n.w.after(0, func() { n.step(e.Node, FenceWanted{Generation: e.Generation, Reason: e.Reason, Kind: e.Kind}) })
	case Attached:
		n.attached[place{e.Engine.Instance, e.Engine.Rank}] = e.Engine
	case Refused:
		for _, d := range n.wanted {
			if d.GetEngine().Engine() == e.Engine {
				n.w.after(time.Second, func() { n.stepDirectory(Attach{Description: d}) })
			}
		}
	case PairUp:
		n.checkPair(e.Pairing)
		name := e.Pairing.Prefill + "+" + e.Pairing.Decode
		n.pairs[name], n.ready[name] = e.Pairing, true
	case PairUnfit:
	case PairWaiting:
		n.ready[e.Prefill+"+"+e.Decode] = false
	case PairDown:
		delete(n.pairs, e.Prefill+"+"+e.Decode)
		delete(n.ready, e.Prefill+"+"+e.Decode)
	case EngineLost:
		p := place{e.Engine.Instance, e.Engine.Rank}
		if n.attached[p] == e.Engine { // a lost local engine stops and is detached
			delete(n.attached, p)
			n.w.after(5*time.Millisecond, func() { n.stepDirectory(Detach(e)) })
		}
	}
}
