package pairing

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// position records which engine holds one rank of an instance, and which engines contend for
// it.
type position struct {
	place      place
	holder     *claim   // nil if the position is free
	contenders []*claim // in arrival order

	// asked is true while the holder's node is being probed. retryAt is when the position is
	// reconsidered. It applies if the probe gets no result, or if contenders were rejected.
	asked   bool
	retryAt time.Time

	// alive is true once the holder has been found alive beside a contender. Two servers then have one name.
	alive bool

	// unfenced lists generations that may still carry a former holder's writes. The
	// current holder is not paired until all are fenced.
	unfenced []carrier

	// ending is a local former holder that has not been detached yet. The position stays free
	// until it is.
	ending messages.Engine
}

// carrier is an unfenced generation with a node. asked is true once FenceNode has been
// emitted.
type carrier struct {
	node       messages.Node
	generation rdma.Generation
	asked      bool
}

// claims returns the holder, followed by the contenders.
func (s *position) claims() []*claim {
	if s.holder == nil {
		return slices.Clone(s.contenders)
	}
	return append([]*claim{s.holder}, s.contenders...)
}

func (s *position) empty() bool {
	return s.holder == nil && len(s.contenders) == 0 && len(s.unfenced) == 0 && s.ending == messages.Engine{}
}

// settled reports whether a position has a holder and waits for nothing.
func (s *position) settled() bool {
	return s.holder != nil && len(s.contenders) == 0 && len(s.unfenced) == 0 && !s.asked && s.retryAt.IsZero()
}

// unsettle notes that a position is about to change.
func (d *Directory) unsettle(s *position) {
	if i, found := slices.BinarySearchFunc(d.unsettled, s.place, positionAt); !found {
		d.unsettled = slices.Insert(d.unsettled, i, s)
	}
	d.touch(s.place.instance)
}

// position returns a position that the caller may change. It creates the position if necessary.
func (d *Directory) position(p place) *position {
	s := d.positions[p]
	if s == nil {
		s = &position{place: p}
		d.positions[p] = s
		i, _ := slices.BinarySearchFunc(d.ordered, p, positionAt)
		d.ordered = slices.Insert(d.ordered, i, s)
	}
	d.unsettle(s)
	return s
}

// eachUnsettled calls f for every unsettled position, sorted by place.
func (d *Directory) eachUnsettled(f func(*position)) {
	for _, s := range slices.Clone(d.unsettled) { // f may remove the position
		f(s)
	}
}

func positionAt(s *position, p place) int { return s.place.compare(p) }

// settle decides which engine holds a position, or starts the probe needed to decide. A
// higher incarnation alone never wins a position.
func (d *Directory) settle(s *position) {
	for {
		switch {
		case s.ending != messages.Engine{}:
		case s.holder == nil && len(s.contenders) > 0:
			d.enrol(s)
			continue
		case s.holder != nil && d.replaceable(s):
			d.replace(s, "another attachment at the same address took its place")
			continue
		case s.holder != nil && len(s.contenders) > 0:
			d.contest(s)
		}
		break
	}
	if len(s.contenders) == 0 {
		s.retryAt, s.alive = time.Time{}, false
	}
	if s.empty() {
		delete(d.positions, s.place)
		i, _ := slices.BinarySearchFunc(d.ordered, s.place, positionAt)
		d.ordered = slices.Delete(d.ordered, i, i+1)
		d.unsettled = slices.DeleteFunc(d.unsettled, func(o *position) bool { return o == s })
	}
}

// replaceable reports whether a contender proves that the holder is gone. That is so if
// the contender is on the holder's node, or on a node that has taken over its address.
// replaceable moves that contender to the front.
func (d *Directory) replaceable(s *position) bool {
	for i, c := range s.contenders {
		if c.node == s.holder.node || d.supersedes(c.node, s.holder.node) {
			s.contenders = append([]*claim{c}, slices.Delete(slices.Clone(s.contenders), i, i+1)...)
			return true
		}
	}
	return false
}

// supersedes reports whether newer has taken over the address of older.
func (d *Directory) supersedes(newer, older messages.Node) bool {
	n, o := d.remotes[newer], d.remotes[older]
	return n != nil && o != nil && o.superseded && n.address != "" && n.address == o.address
}

// contest handles contenders for an occupied position. A remote holder is probed. A local
// holder is known to be alive. It keeps the position unless attachedBefore returns a contender.
func (d *Directory) contest(s *position) {
	if s.holder.local {
		if first := d.attachedBefore(s); first != nil {
			d.giveWay(s, first)
			return
		}
		d.rejectContenders(s)
		return
	}
	if !s.asked && s.retryAt.IsZero() {
		s.asked = true
		// Probe again if the result never arrives, as when the Link's actor dies.
		s.retryAt = d.now.Add(2 * d.c.Limits.ProbeTimeout)
		d.emit(ProbeNode{Node: s.holder.node})
	}
}

// attachedBefore returns the remote contender to which a local holder must yield, or nil.
// Two engines can attach to the same position before their nodes have met. Both nodes then
// pick the earlier one, by the timestamp in its incarnation. A wrong clock can change the
// winner, but cannot displace an engine that has been attached for Limits.Settle.
func (d *Directory) attachedBefore(s *position) *claim {
	if d.now.Sub(s.holder.since) >= d.c.Limits.Settle {
		return nil
	}
	first := s.holder
	for _, c := range s.contenders {
		if !c.local && cmp.Or(cmp.Compare(c.Engine.Incarnation, first.Engine.Incarnation), messages.Node.Compare(c.node, first.node)) < 0 {
			first = c
		}
	}
	if first == s.holder {
		return nil
	}
	return first
}

// giveWay removes a local holder in favor of a remote contender. The position is filled once
// the holder has been detached.
func (d *Directory) giveWay(s *position, first *claim) {
	old := s.holder
	why := d.occupied(first, old)
	d.vacate(s, d.cause(messages.CauseKind_CAUSE_PEER_LOST, why.Error()))
	s.ending = old.Engine
}

// rejectContenders rejects the contenders for an occupied position. Remote contenders stay
// queued in case the position becomes free.
func (d *Directory) rejectContenders(s *position) {
	stay := s.contenders[:0:0]
	for _, c := range s.contenders {
		if c.local {
			d.emit(Refused{Engine: c.Engine, Err: d.occupied(s.holder, c)})
			continue
		}
		if s.retryAt.IsZero() {
			o := d.occupied(s.holder, c)
			d.emit(Ignored{From: c.node, Field: "engine", Got: c.Engine.String(), Want: fmt.Sprintf("%s on node %s, which answers", o.Holder, o.Node)})
		}
		stay = append(stay, c)
	}
	s.contenders, s.alive = stay, len(stay) > 0
	d.touch(s.place.instance)
	if len(stay) > 0 {
		s.retryAt = d.now.Add(d.c.Limits.ReprobeEvery)
	}
}

func (d *Directory) occupied(holder, c *claim) *Occupied {
	o := &Occupied{Engine: c.Engine, Holder: holder.Engine, Node: holder.node}
	if n := d.remotes[o.Node]; n != nil {
		o.Address = n.address
	}
	return o
}

// reprobe reconsiders the positions whose retry time has passed.
func (d *Directory) reprobe() {
	d.eachUnsettled(func(s *position) {
		if !s.retryAt.IsZero() && !d.now.Before(s.retryAt) {
			s.asked, s.retryAt = false, time.Time{}
			d.settle(s)
		}
	})
}

// onNodeProbed settles the positions that were waiting for this probe.
func (d *Directory) onNodeProbed(ev NodeProbed) {
	d.eachUnsettled(func(s *position) {
		if !s.asked || s.holder == nil || s.holder.node != ev.Node {
			return
		}
		s.asked, s.retryAt = false, time.Time{}
		switch {
		case len(s.contenders) == 0:
		case ev.Alive:
			d.rejectContenders(s)
		default:
			d.replace(s, "its node did not answer, and another attachment took its place")
		}
		d.settle(s)
	})
}

// replace removes the holder in favor of the first contender. A local holder must be
// detached before the position is filled. A remote holder that may still be alive becomes a
// contender.
func (d *Directory) replace(s *position, why string) {
	old := s.holder
	d.vacate(s, d.cause(messages.CauseKind_CAUSE_PEER_LOST, fmt.Sprintf("engine %s: %s: %s", old.Engine, why, s.contenders[0].Engine)))
	if old.local {
		s.ending = old.Engine
		return
	}
	n := d.remotes[old.node]
	if n == nil || n.superseded || old.node == s.contenders[0].node {
		d.forget(old)
	} else {
		s.contenders = append(s.contenders, old)
	}
	d.enrol(s)
}

// enrol gives a free position to the first contender, and requests fences for the generations
// of former holders.
func (d *Directory) enrol(s *position) {
	c := s.contenders[0]
	s.contenders = slices.Delete(slices.Clone(s.contenders), 0, 1)
	s.holder = c
	d.resilenced = d.resilenced || c.silent || c.local && d.anySilent // a new engine has not heard of the others
	s.asked, s.retryAt = false, time.Time{}
	for i := range s.unfenced {
		u := &s.unfenced[i]
		if n := d.remotes[u.node]; n != nil && !u.asked {
			u.asked = true
			d.emit(FenceNode{Node: u.node, Generation: u.generation, Reason: fmt.Sprintf("engine %s replaces an earlier attachment", c.Engine), Kind: FenceRenewal})
		}
	}
	if c.local {
		d.local = append(d.local, c)
		d.changed()
		c.version = d.version
		d.emit(Attached{Engine: c.Engine})
	}
	d.stale[s.place.instance] = true
}

// vacate frees a position and records the generation that must be fenced before the next
// holder is paired.
func (d *Directory) vacate(s *position, cause *messages.Cause) {
	old := s.holder
	s.holder, s.asked, s.alive, s.retryAt = nil, false, false, time.Time{}
	d.resilenced = d.resilenced || old.silent
	if old.local {
		d.local = slices.DeleteFunc(d.local, func(c *claim) bool { return c == old })
		d.changed()
	} else if n := d.remotes[old.node]; n != nil && n.carried != (rdma.Generation{}) {
		u := carrier{node: old.node, generation: n.carried}
		if !slices.ContainsFunc(s.unfenced, func(o carrier) bool { return o.node == u.node && o.generation == u.generation }) {
			s.unfenced = append(s.unfenced, u)
		}
	}
	d.stale[s.place.instance] = true
	d.causes[s.place.instance] = cause
	d.emit(EngineLost{Engine: old.Engine, Cause: cause})
}

// leave removes a holder or a contender from a position. The caller must then call settle.
func (d *Directory) leave(s *position, c *claim, cause *messages.Cause) {
	d.unsettle(s)
	if s.holder == c {
		d.vacate(s, cause)
		if len(s.contenders) == 0 {
			d.depart(c)
		}
		return
	}
	s.contenders = slices.DeleteFunc(slices.Clone(s.contenders), func(o *claim) bool { return o == c })
}

// forget removes a claim from its node's list.
func (d *Directory) forget(c *claim) {
	if n := d.remotes[c.node]; n != nil {
		n.claims = slices.DeleteFunc(n.claims, func(o *claim) bool { return o == c })
	}
}

// onLinkFenced unblocks the positions that were waiting for this fence.
func (d *Directory) onLinkFenced(ev LinkFenced) {
	if n := d.remotes[ev.Node]; n != nil && n.carried == ev.Generation {
		n.carried = rdma.Generation{}
	}
	d.eachUnsettled(func(s *position) {
		before := len(s.unfenced)
		s.unfenced = slices.DeleteFunc(s.unfenced, func(u carrier) bool {
			return u.node == ev.Node && u.generation == ev.Generation
		})
		if len(s.unfenced) != before {
			d.stale[s.place.instance] = true
			d.settle(s)
		}
	})
}

func (d *Directory) cause(kind messages.CauseKind, text string) *messages.Cause {
	return messages.NewCause(kind, text, d.c.Self.String())
}
