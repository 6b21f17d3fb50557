package rdma

import (
	"fmt"
	"slices"
)

// Fences records the fenced generations of each peer. It is not safe for concurrent use. Create
// one with NewFences.
type Fences struct {
	peers map[string]*fenced
}

// fenced holds the highest fenced number, and the fenced generations with that number. There
// can be several, because peers that lost their state may reuse a number.
type fenced struct {
	number uint64
	exact  []Generation
}

// NewFences returns an empty record.
func NewFences() *Fences { return &Fences{peers: map[string]*fenced{}} }

// End marks a session as fenced.
func (f *Fences) End(s SessionID) {
	x := f.peers[s.Peer]
	switch {
	case x == nil || s.Generation.Number > x.number:
		f.peers[s.Peer] = &fenced{s.Generation.Number, []Generation{s.Generation}}
	case s.Generation.Number == x.number && !slices.Contains(x.exact, s.Generation):
		x.exact = append(x.exact, s.Generation)
	}
}

// Ended reports whether the session or a later generation was fenced.
func (f *Fences) Ended(s SessionID) bool {
	x := f.peers[s.Peer]
	return x != nil && (s.Generation.Number < x.number || slices.Contains(x.exact, s.Generation))
}

// Admit returns the result of Connect for s: nil, ErrExists, ErrFenceFirst or ErrFenced. live is
// the current session with that peer, or nil.
func (f *Fences) Admit(s SessionID, live *SessionID) error {
	switch {
	case f.Ended(s):
		return fmt.Errorf("%w: %s generation %s", ErrFenced, s.Peer, s.Generation)
	case live == nil:
		return nil
	case *live == s:
		return fmt.Errorf("%w: session with %s generation %s", ErrExists, s.Peer, s.Generation)
	}
	return fmt.Errorf("%w: %s generation %s is active, requested %s", ErrFenceFirst, s.Peer, live.Generation, s.Generation)
}

// EndedSuch is like Ended, for a caller that knows a generation's number but not its nonces.
// match reports whether a generation is the one in question.
func (f *Fences) EndedSuch(peer string, number uint64, match func(Generation) bool) bool {
	x := f.peers[peer]
	return x != nil && (number < x.number || number == x.number && slices.ContainsFunc(x.exact, match))
}
