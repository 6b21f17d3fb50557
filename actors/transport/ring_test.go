package transport_test

import (
	"slices"
	"testing"

	"kvferry/actors"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// registerRing registers a ring of four slots, and returns the message that installs a room's grant for it.
func (g *grants) registerRing() *actors.InstallGrant {
	ring, err := rdma.NewMemory("ring", 4*4096)
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() { ring.Close() })
	owner, to := g.system.Root.Spawn(g.recorderProps()), messages.Engine{Instance: "decode"}
	g.send(&actors.RegisterMemory{Owner: owner, Memory: []*rdma.Memory{ring}, Ring: &actors.Ring{Engine: to, Cache: []uint64{4096}, SlotBytes: 4096}})
	regions := expect[*actors.MemoryRegistered](g).Regions
	return &actors.InstallGrant{Owner: owner, Grant: rdma.GrantID{8}, Writer: g.writer, To: to, Regions: regions}
}

// The scripted providers answer no revoke by themselves, so a room that waited for them would hang here.
func TestAGrantThatOnlyTheRingHasClosesWithoutTheProviders(t *testing.T) {
	g := newGrants(t)
	install := g.registerRing()
	atRest := g.inFlight()
	g.send(install)
	expect[*actors.GrantInstalled](g)
	g.send(&actors.RevokeGrant{Owner: install.Owner, Grant: install.Grant})
	if n := g.inFlight(); n != atRest || len(g.shm.revoked)+len(g.tcp.revoked) > 0 {
		t.Fatalf("got %+v in flight, and the providers' revokes %v and %v", n, g.shm.revoked, g.tcp.revoked)
	}
	if !expect[*actors.GrantRevoked](g).Closed {
		t.Error("the grant is reported as open")
	}
}

// A slot is granted with its session's provider alone. It stays taken until that provider has closed it, whichever comes next.
func TestASlotBelongsToTheProviderOfItsGeneration(t *testing.T) {
	g := newGrants(t)
	install := g.registerRing()
	g.send(install)
	expect[*actors.GrantInstalled](g)
	atRest := g.inFlight()

	openSlot := func(p, other *scripted, generation uint64) rdma.GrantID {
		t.Helper()
		p.granted, other.granted = nil, nil
		g.connect(p, generation)
		g.send(&actors.FromPeer{Node: g.writer, Body: &messages.Ring{
			Generation: &messages.Generation{Number: generation}, Grant: install.Grant[:], Part: generation, Body: &messages.Ring_Ask{Ask: &messages.RingAsk{}},
		}})
		g.inFlight()
		if len(p.granted) != 1 || len(other.granted) != 0 {
			t.Fatalf("%s got %d grants and %s got %d, want 1 and 0", p.name, len(p.granted), other.name, len(other.granted))
		}
		return p.granted[0]
	}
	held := rdma.OpenGrant{Grant: openSlot(g.shm, g.tcp, 1), Reason: "stopped inside a copy"}
	g.fence(g.shm, 1, held)
	g.shm.events <- rdma.Revoked{Grant: held.Grant}
	next := openSlot(g.tcp, g.shm, 2)
	if open := g.fence(g.tcp, 2); !slices.Equal(open, []rdma.OpenGrant{held}) {
		t.Errorf("after another provider's fence, the open grants are %v, want %v", open, held)
	}
	if !slices.Equal(g.shm.revoked, []rdma.GrantID{held.Grant}) || !slices.Equal(g.tcp.revoked, []rdma.GrantID{next}) {
		t.Errorf("shm has revoked %v and tcp %v, want each its own slot", g.shm.revoked, g.tcp.revoked)
	}

	closeSlot := func(p *scripted, id rdma.GrantID) actors.InFlight {
		p.events <- rdma.Revoked{Grant: id, Closed: true}
		g.connect(p, 3)
		g.fence(p, 3) // follows the provider's earlier events
		return g.inFlight()
	}
	if n := closeSlot(g.tcp, next); n.Parts == atRest.Parts {
		t.Error("a slot is free while its provider has it open")
	}
	if n := closeSlot(g.shm, held.Grant); n != atRest {
		t.Errorf("got %+v in flight, want %+v", n, atRest)
	}
}
