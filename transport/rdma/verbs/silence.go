package verbs

import (
	"errors"
	"slices"
	"syscall"

	"kvferry/transport/rdma"
)

// silence is an error that also matches rdma.ErrSilent. It keeps its text, which says more.
type silence struct{ error }

func (e silence) Unwrap() []error { return []error{e.error, rdma.ErrSilent} }

// silentLocked reports whether a session that is ending had stopped getting answers, on its channel or on all its stripes.
// Many things end a session during a pause of the network, and either side may be first. So the error alone does not tell.
func (s *session) silentLocked() bool {
	if errors.Is(s.Why, syscall.ETIMEDOUT) {
		return true
	}
	wasUp := s.loss != nil || slices.ContainsFunc(s.stripes, func(st *stripe) bool { return st.ready })
	return wasUp && !s.anyWorksLocked()
}

// anyWorksLocked reports whether any stripe works.
func (s *session) anyWorksLocked() bool { return slices.ContainsFunc(s.stripes, (*stripe).works) }
