package sim

import (
	"errors"
	"strings"
	"time"

	"kvferry/engine"
)

// contacts is the engine.Contacts of a process. Simulated gossip finds all nodes by itself, so a contact only has a result.
type contacts struct{ p *process }

// meetWait is the documented wait for first contact.
const meetWait = 6 * time.Second

// contactTimeout is how long a dial waits for a silent host.
const contactTimeout = 3 * time.Second

var errMayNotDial = errors.New("this node may not dial there")

// Meet fails if the node may not dial, or if gossip does not reach the first host of the instance at the address.
func (c contacts) Meet(address string) (err error) {
	sim := c.p.sim
	instance, _, _ := strings.Cut(address, ":")
	h := sim.hostOf(instance)
	switch {
	case sim.plan.mayNotDial && !sim.healed:
		err = errMayNotDial
	case h == nil:
		return engine.ErrNoAnswer
	case h.process == nil:
		err = errors.Join(engine.ErrNoAnswer, engine.ErrRefused)
	case sim.pausedFor(c.p.host, h) > 0 && sim.pausedFor(c.p.host, h) < contactTimeout: // the dial still runs
		return nil
	case h.process.stopped || !sim.connects(gossip, c.p.host, h):
		err = engine.ErrNoAnswer
	default:
		return nil
	}
	sim.covered.add(coverUnmet)
	sim.noteTrouble(unmet, c.p.host, h)
	return err
}

// Met reports whether a contact would succeed now.
func (c contacts) Met(address string) bool {
	instance, _, _ := strings.Cut(address, ":")
	h := c.p.sim.hostOf(instance)
	return h != nil && c.p.sim.connects(gossip, c.p.host, h) && c.Meet(address) == nil
}

func (contacts) Unmet(string, error) {}

func (contacts) Alone() {}

// hostOf returns the host of an instance's first rank, or nil.
func (sim *simulation) hostOf(instance string) *host {
	return find(sim.hosts, func(h *host) bool { return h.has(instance) })
}
