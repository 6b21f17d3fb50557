package sim

import (
	"errors"
	"time"

	"kvferry/internal/engine"
)

// nicKind is how a network nic places bytes, and so what a revoke can do.
type nicKind uint8

const (
	checked nicKind = iota // the receiver places them: a revoke closes at once (tcp)
	remote                 // the sender's nic does: a revoke asks the peer, or a fence closes (verbs)
	stuck                  // a process stopped inside a copy keeps a grant open, whatever is fenced (shm)
)

func (k nicKind) String() string { return [...]string{"checked", "remote", "stuck"}[k] }

var errDown = errors.New("no connection")

const (
	nicWindow  = 3                      // writes of a session that are taken
	nicStripes = 2                      // that a write is spread over
	nicRetry   = 300 * time.Millisecond // until a packet that nobody answers is given up
	nicDial    = 2 * time.Second        // until a session is made
)

// nic is the provider of a process, and the hardware below it, which goes on when the
// process is stopped.
type nic struct {
	p        *process
	sim      *simulation
	sessions []*session
	leaked   []*session // that a planted fault has not fenced
	grants   []*grant   // that are not closed
	tags     []*tag
	inbox    mailbox // of the transport's actor
}

// endOwner quiesces the writes and revokes the grants of a detached engine.
func (c *nic) endOwner(e *attachment) {
	for _, t := range filter(c.tags, func(t *tag) bool { return t.room.engine == e }) {
		c.quiesce(e, engine.Quiesce{Room: t.room.id, Tag: t.id})
	}
	for _, g := range filter(c.grants, func(g *grant) bool { return g.room.engine == e }) {
		c.revoke(e, engine.Revoke{Room: g.room.id, Grant: g.id})
	}
}
