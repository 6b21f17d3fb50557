package node

import (
	"time"

	"kvferry/actors/observe/status"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/verbs"
)

// railsEvery is how often a node reads the rails of its links. A provider forgets them when a link goes
// idle, so the last reading is what operators see afterwards.
const railsEvery = time.Second

// railed is a provider whose sessions have rails.
type railed interface {
	Rails() map[string]verbs.Rails
	FarBytes() uint64
}

// watchRails keeps recording the rails of the provider that has them, until the actors have stopped.
func (n *Node) watchRails(providers []rdma.Provider) {
	for _, p := range providers {
		if r, ok := p.(railed); ok {
			n.railed = r
		}
	}
	if n.railed == nil {
		return
	}
	go func() {
		tick := time.NewTicker(railsEvery)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				n.recordRails()
			case <-n.stopped:
				return
			}
		}
	}()
}

// recordRails gives the recorder the rails of the sessions that are up.
func (n *Node) recordRails() {
	if n.railed == nil {
		return
	}
	sessions, now := n.railed.Rails(), n.env.Clock.Now()
	n.env.Recorder.UpdateRails(func(peer ID) *status.Rails {
		if r, up := sessions[peer.String()]; up {
			return railsOf(now, n.self.Name, peer.Name, r)
		}
		return nil
	})
}

func railsOf(now time.Time, self, peer string, r verbs.Rails) *status.Rails {
	rails := &status.Rails{Seen: now, Local: portsOf(self, r.Local), Remote: portsOf(peer, r.Remote)}
	rails.Local.Switchless = r.Switchless
	for _, f := range r.Far {
		far := status.FarPort{Node: self, Port: f.Port, GPU: f.Device, Bytes: f.Bytes, Last: f.Last}
		if f.Remote {
			far.Node = peer
		}
		rails.Far = append(rails.Far, far)
	}
	return rails
}

func portsOf(node string, rails []verbs.Rail) status.Ports {
	p := status.Ports{Node: node, Working: []string{}}
	for _, r := range rails {
		switch {
		case r.Works:
			p.Working = append(p.Working, r.Name)
		case r.Why == "":
			p.Trying = append(p.Trying, r.Name)
		default:
			p.Failed = append(p.Failed, status.FailedPort{Port: r.Name, Why: r.Why})
		}
	}
	return p
}
