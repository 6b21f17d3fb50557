package transport_test

import (
	"slices"
	"testing"

	"kvferry/actors"
	"kvferry/transport/rdma"
)

// up returns a grants fixture with a connected session. If full is set, Post returns ErrFull.
func up(t *testing.T, full bool) (*grants, rdma.SessionID) {
	g := newGrants(t)
	g.tcp.full = full
	g.connect(g.tcp, 1)
	session := rdma.SessionID{Peer: g.writer.String(), Generation: rdma.Generation{Number: 1}}
	g.tcp.events <- rdma.Connected{Session: session}
	expect[*actors.SessionUp](g)
	return g, session
}

func (g *grants) post(tag rdma.Tag, write rdma.WriteID) {
	g.send(&actors.PostWrite{Owner: g.owner, Tag: tag, Node: g.writer, Write: write, Grant: g.id})
}

func (g *grants) complete(session rdma.SessionID, o rdma.Outcome) {
	w := <-g.tcp.posted
	g.tcp.events <- rdma.Completed{Session: session, ID: w.ID, Tag: w.Tag, Outcome: o}
	expect[*actors.WriteDone](g)
}

func (g *grants) asked() int {
	g.inFlight()
	return len(g.tcp.quiesce) + len(g.shm.quiesce)
}

// If all writes of a room have ended with a known outcome, the room is quiesced without a call to
// the provider. The actor keeps no state for it.
func TestARoomWithoutWritesInFlightIsQuiesced(t *testing.T) {
	g, session := up(t, false)
	for _, o := range []rdma.Outcome{rdma.Landed, rdma.NotPosted, rdma.Refused} {
		g.post(5, 1)
		g.complete(session, o)
		if n := g.inFlight(); n.Rooms != 0 || n.Writes != 0 {
			t.Fatalf("after a write that ended as %v: %+v are left", o, n)
		}
		g.send(&actors.QuiesceRoom{Owner: g.owner, Tag: 5})
		if m := expect[*actors.RoomQuiesced](g); m.Tag != 5 || len(m.Unknown) != 0 || g.asked() != 0 {
			t.Errorf("after a write that ended as %v: got %+v and %d Quiesce calls, want none", o, m, g.asked())
		}
	}
}

// If a write is in flight or its outcome is unknown, quiescing waits for the provider. Only the
// provider knows which generations are affected.
func TestQuiesceAsksTheProviderAboutPendingAndUnknownWrites(t *testing.T) {
	g, session := up(t, false)
	quiesced := func(tag rdma.Tag, want ...rdma.Generation) {
		t.Helper()
		var unknown []rdma.SessionID
		for _, generation := range want {
			unknown = append(unknown, rdma.SessionID{Peer: session.Peer, Generation: generation})
		}
		g.tcp.events <- rdma.Quiesced{Tag: tag, Unknown: unknown}
		if m := expect[*actors.RoomQuiesced](g); m.Tag != tag || !slices.Equal(m.Unknown, want) {
			t.Errorf("got %+v, want tag %d and unknown %v", m, tag, want)
		}
		if n := g.inFlight(); n.Rooms != 0 {
			t.Errorf("%+v are left", n)
		}
	}
	g.post(5, 1)
	g.post(5, 2)
	g.complete(session, rdma.Landed)
	g.send(&actors.QuiesceRoom{Owner: g.owner, Tag: 5})
	if n := g.asked(); n != 1 {
		t.Fatalf("a write is in flight: %d Quiesce calls, want 1", n)
	}
	g.post(5, 9) // must be rejected, or it could still be in flight after RoomQuiesced
	if m := expect[*actors.WriteNotTaken](g); m.Write != 9 {
		t.Errorf("got %+v, want write 9 handed back", m)
	}
	g.complete(session, rdma.Landed)
	if n := g.inFlight(); n.Rooms != 1 {
		t.Fatalf("the provider has not answered: got %+v, want the room", n)
	}
	quiesced(<-g.tcp.quiesce)

	g.post(6, 3)
	g.post(6, 4)
	g.complete(session, rdma.Unknown)
	g.complete(session, rdma.Landed)
	g.send(&actors.QuiesceRoom{Owner: g.owner, Tag: 6})
	if n := g.asked(); n != 1 {
		t.Fatalf("a write is unknown: %d Quiesce calls, want 1", n)
	}
	quiesced(<-g.tcp.quiesce, session.Generation)
}

// A write that is queued behind a full window has moved no data, so quiescing returns it at once.
func TestARoomWhoseWritesWaitIsQuiescedAtOnce(t *testing.T) {
	g, _ := up(t, true)
	g.post(5, 1)
	g.post(5, 2)
	if n := g.inFlight(); n.Rooms != 1 || n.Queued != 2 {
		t.Fatalf("got %+v, want one room with two queued writes", n)
	}
	g.send(&actors.QuiesceRoom{Owner: g.owner, Tag: 5})
	expect[*actors.WriteNotTaken](g)
	expect[*actors.WriteNotTaken](g)
	if m := expect[*actors.RoomQuiesced](g); m.Tag != 5 || len(m.Unknown) != 0 {
		t.Errorf("got %+v", m)
	}
	if n := g.inFlight(); n.Rooms != 0 || n.Queued != 0 {
		t.Errorf("%+v are left", n)
	}
}

// EndOwner completes once all rooms of the engine are quiesced, whether their writes are queued or
// in flight.
func TestEndOwnerQuiescesQueuedAndPostedWrites(t *testing.T) {
	for _, full := range []bool{true, false} {
		g, session := up(t, full)
		g.post(5, 1)
		g.inFlight()
		ended := make(chan int, 1)
		g.send(&actors.EndOwner{Owner: g.owner, Done: func(open int) { ended <- open }})
		if full {
			expect[*actors.WriteNotTaken](g)
		} else {
			g.inFlight()
			g.complete(session, rdma.Unknown)
		}
		g.tcp.events <- rdma.Quiesced{Tag: <-g.tcp.quiesce}
		g.tcp.events <- rdma.Revoked{Grant: g.id, Closed: true}
		g.shm.events <- rdma.Revoked{Grant: g.id, Closed: true}
		if open := <-ended; open != 0 {
			t.Errorf("%d grants are open, want none", open)
		}
		if n := g.inFlight(); n.Rooms != 0 || n.Engines != 0 {
			t.Errorf("%+v are left", n)
		}
	}
}
