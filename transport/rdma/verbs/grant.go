package verbs

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
	"kvferry/transport/rdma/verbs/control"
)

// grant is a local grant that is not yet closed.
type grant struct {
	rdma.Grant
	immediate uint32
	wire      *control.Grant
	devices   []*region // one of its regions on each device
	place     place     // of its regions
	device    string    // the PCI address of their GPU, if they have one
	revoked   bool
	announced *session // the session that may write under it, or nil

	// That session's arrivals by stripe.
	arrived  map[uint32]uint64
	expected map[uint32]uint64 // the peer's final counts; nil until it confirms the revoke
}

// settled reports whether the arrivals on each stripe have reached the peer's final count.
func (g *grant) settled() bool {
	if g.expected == nil {
		return false
	}
	for stripe, n := range g.expected {
		if g.arrived[stripe] < n {
			return false
		}
	}
	return true
}

// wireGrant converts a grant to its protobuf form.
func wireGrant(g *rdma.Grant, immediate uint32) *control.Grant {
	w := &control.Grant{Id: g.ID[:], Immediate: immediate, Ranges: make([]*control.Range, 0, len(g.Ranges))}
	lists, index := provider.RunLists(g)
	for _, list := range lists {
		runs := &control.Runs{Numbers: make([]uint32, 0, 3*len(list))}
		for _, x := range list {
			runs.Numbers = append(runs.Numbers, x.First, x.Count, x.Step)
		}
		w.Runs = append(w.Runs, runs)
	}
	for i := range g.Ranges {
		r := &g.Ranges[i]
		w.Ranges = append(w.Ranges, &control.Range{
			Region: uint64(r.Region), Offset: r.Offset, UnitStride: r.UnitStride, Bytes: r.Bytes,
			Outer: r.Count[0], Inner: r.Count[1], OuterStride: r.Stride[0], InnerStride: r.Stride[1], Runs: index[i],
		})
	}
	return w
}

// readGrant converts a grant from its protobuf form. rdma.Compile validates the ranges later.
func readGrant(w *control.Grant) (g rdma.Grant, err error) {
	if g.ID, err = readID(w.GetId()); err != nil {
		return g, err
	}
	runs := make([][]rdma.Run, len(w.GetRuns()))
	for i, r := range w.GetRuns() {
		n := r.GetNumbers()
		if len(n) == 0 || len(n)%3 != 0 {
			return g, fmt.Errorf("run list %d of grant %s has %d numbers, want a positive multiple of 3", i, g.ID, len(n))
		}
		runs[i] = make([]rdma.Run, 0, len(n)/3)
		for k := 0; k < len(n); k += 3 {
			runs[i] = append(runs[i], rdma.Run{First: n[k], Count: n[k+1], Step: n[k+2]})
		}
	}
	g.Ranges = slices.Grow(g.Ranges, len(w.GetRanges()))
	for i, r := range w.GetRanges() {
		if int(r.GetRuns()) >= len(runs) {
			return g, fmt.Errorf("range %d of grant %s refers to run list %d, but there are only %d", i, g.ID, r.GetRuns(), len(runs))
		}
		g.Ranges = append(g.Ranges, rdma.Range{
			Region: rdma.RegionID(r.GetRegion()), Offset: r.GetOffset(), UnitStride: r.GetUnitStride(), Bytes: r.GetBytes(),
			Count: [2]uint32{r.GetOuter(), r.GetInner()}, Stride: [2]uint64{r.GetOuterStride(), r.GetInnerStride()},
			Runs: runs[r.GetRuns()],
		})
	}
	return g, nil
}

func readID(b []byte) (id rdma.GrantID, err error) {
	if len(b) != len(id) {
		return id, fmt.Errorf("the id of a grant has %d bytes, want %d", len(b), len(id))
	}
	return rdma.GrantID(b), nil
}

// Grant installs a grant, and announces it to the peer if a session is up.
func (p *Provider) Grant(g rdma.Grant) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.core.CheckGrantLocked(g.ID, p.grants[g.ID] != nil); err != nil {
		return err
	}
	if _, err := rdma.Compile(&g, p.core.Regions.Length); err != nil {
		return err
	}
	e := &grant{Grant: g}
	for i := range g.Ranges {
		r := p.memory[g.Ranges[i].Region]
		e.place, e.device = e.place.and(r.place), cmp.Or(e.device, r.pci)
		if r.exports != nil && !slices.ContainsFunc(e.devices, r.sharesDevice) {
			e.devices = append(e.devices, r)
		}
	}
	immediate, ok := p.slots.take(e)
	if !ok {
		return fmt.Errorf("verbs: %d grants are open, want at most %d", len(p.grants), 1<<slotBits)
	}
	e.immediate = immediate
	e.wire = wireGrant(&e.Grant, immediate)
	if n := proto.Size(&control.Frame{Body: &control.Frame_Grant{Grant: e.wire}}); n > frameMost {
		p.slots.release(immediate)
		return &rdma.RangeError{Field: "ranges", Got: uint64(n), Want: frameMost, Text: "the grant's description is too large"}
	}
	p.core.Regions.UseTargets(&e.Grant, 1)
	p.grants[g.ID] = e
	if s := p.core.Sessions[g.Peer]; s != nil && s.State == provider.Up {
		s.announceLocked(e)
	}
	return nil
}

// Revoke closes a grant at once if the peer cannot write under it. Otherwise it reports the
// grant as open and asks the peer to stop. A second Revoked follows when the grant closes.
func (p *Provider) Revoke(id rdma.GrantID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.grants[id]
	switch {
	case e == nil || p.core.Closed: // bytes may land until Close returns
		p.core.Emit(rdma.Revoked{Grant: id, Closed: e == nil})
		return
	case p.reachableLocked(e):
		p.core.Emit(rdma.Revoked{Grant: id})
		if !e.revoked && e.announced != nil && e.announced.State == provider.Up {
			e.announced.sendLocked(&control.Frame{Body: &control.Frame_Revoke{Revoke: &control.Revoke{Id: id[:]}}})
		}
		e.revoked = true
		return
	}
	e.revoked = true
	p.releaseLocked(e)
}

// reachableLocked reports whether bytes may still land under a grant. They may land while the
// grant is announced to a session that still has queue pairs. They may also land while any session
// with the same peer is hung, because the local device has not yet destroyed its queue pairs.
func (p *Provider) reachableLocked(e *grant) bool {
	return e.announced != nil || p.hung[e.Peer] > 0
}

// releaseLocked removes a revoked grant that is no longer reachable, and emits Revoked.
func (p *Provider) releaseLocked(e *grant) {
	delete(p.grants, e.ID)
	p.slots.release(e.immediate)
	p.core.Regions.UseTargets(&e.Grant, -1)
	p.core.Emit(rdma.Revoked{Grant: e.ID, Closed: true})
}

// endedLocked detaches the grants from a session that has no queue pair left, and closes the
// revoked ones.
func (p *Provider) endedLocked(s *session) {
	for _, e := range p.grants {
		if e.Peer != s.ID.Peer {
			continue
		}
		if e.announced == s {
			e.announced, e.expected = nil, nil
			clear(e.arrived)
		}
		if e.revoked && !p.reachableLocked(e) {
			p.releaseLocked(e)
		}
	}
}

// arrivedLocked counts an arrival whose bytes are visible in memory.
func (p *Provider) arrivedLocked(s *session, stripe, immediate uint32, bytes uint64) {
	e := p.slots.find(immediate)
	if e == nil || e.announced != s {
		p.core.Emit(rdma.Stale{Peer: s.ID.Peer, Reason: "verbs: an arrival names a grant that the peer does not hold"})
		return
	}
	e.arrived[stripe]++
	p.core.Emit(rdma.Arrived{
		Grant: e.ID, Generation: s.ID.Generation, Arrival: rdma.Arrival{Stripe: stripe, Count: 1}, Bytes: bytes,
	})
	p.closeGrantLocked(e)
}

// closeGrantLocked closes a revoked grant if the peer has stopped and all its arrivals have
// been counted.
func (p *Provider) closeGrantLocked(e *grant) {
	if !e.revoked || !e.settled() {
		return
	}
	delete(e.announced.closing, e)
	e.announced = nil
	if !p.reachableLocked(e) {
		p.releaseLocked(e)
	}
}
