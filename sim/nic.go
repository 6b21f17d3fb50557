package sim

import (
	"errors"
	"time"

	"kvferry/engine"
	"kvferry/engine/ring"
)

// nicKind says which side places the bytes of a write. That decides what a revoke can do.
type nicKind uint8

const (
	checked nicKind = iota // the receiver places them, so a revoke closes a grant at once (tcp)
	remote                 // the sender places them, so a grant closes only with the sender's answer or a fence (verbs)
	stuck                  // like checked, but a sender that stops inside a copy keeps the grant open (shm)
)

func (k nicKind) String() string { return [...]string{"checked", "remote", "stuck"}[k] }

var errDown = errors.New("no connection")

const (
	nicWindow  = 3                      // writes in flight per session
	nicStripes = 2                      // stripes per session
	nicRetry   = 300 * time.Millisecond // time until an unanswered packet counts as lost
	nicDial    = 2 * time.Second        // time limit for connecting a session
)

// nic stands in for the transport of a process and for the hardware below it. The hardware keeps
// running while the process is stopped.
type nic struct {
	p        *process
	sim      *simulation
	sessions []*session
	leaked   []*session // sessions that an injected bug has left unfenced
	grants   []*grant   // not closed yet
	tags     []*tag
	inbox    mailbox // of the transport's actor
	rings    rings
}

// endOwner quiesces the writes and revokes the grants of a detached engine.
func (c *nic) endOwner(e *attachment) {
	c.stepRings(ring.Detach{Engine: e.id})
	for _, t := range filter(c.tags, func(t *tag) bool { return t.room.engine == e }) {
		c.quiesce(e, engine.Quiesce{Room: t.room.id, Tag: t.id})
	}
	for _, g := range filter(c.grants, func(g *grant) bool { return g.room.engine == e && !g.slot }) {
		c.revoke(e, engine.Revoke{Room: g.room.id, Grant: g.id})
	}
}
