package transport

import (
	"slices"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transport/rdma"
)

// ranks lists the engines whose rooms have used a session. Rooms name the engines of both nodes, so the
// node that dials has both lists, whichever way the bytes go and whenever an engine has attached.
type ranks struct{ local, remote []messages.Engine }

// count returns the number of ranks on the side that has more.
func (r *ranks) count() int { return max(len(r.local), len(r.remote)) }

// add lists two engines, and reports whether the count has grown.
func (r *ranks) add(local, remote messages.Engine) bool {
	before := r.count()
	if !slices.Contains(r.local, local) {
		r.local = append(r.local, local)
	}
	if !slices.Contains(r.remote, remote) {
		r.remote = append(r.remote, remote)
	}
	return r.count() > before
}

// use tells the provider if the room of two engines adds a rank to the session. The provider ends the
// counting once it needs no more, which bounds the lists.
func (s *session) use(local, remote messages.Engine) {
	if s.widener == nil || local.Instance == "" { // the writes of a preflight belong to no engine
		return
	}
	grown := s.ranks.add(local, remote)
	if !grown {
		return
	}
	grows := s.widener.Widen(s.id, s.ranks.count())
	if !grows {
		s.widener = nil
	}
}

// beginCounting counts the ranks of a session that has come up. A room that wakes a link installs its grants
// before that, and posts its writes afterwards.
func (a *Actor) beginCounting(s *session) {
	s.widener, _ = s.provider.Provider.(rdma.Widener)
	for _, g := range a.grants {
		if g.writer == s.node && !g.slot {
			s.use(g.to, g.from)
		}
	}
}

// narrow asks for a new generation in place of a session, which begins with few stripes.
func (a *Actor) narrow(c actor.Context, id rdma.SessionID) {
	if s := a.sessionOf(id); s != nil {
		c.Send(s.reply, &actors.FenceLink{Node: s.node, Generation: s.generation, Reason: "another link needs its connections", Kind: pairing.FenceRenewal})
	}
}
