package transport_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/actors"
	"kvferry/actors/transport"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// scripted is a fake provider whose events come from the test.
type scripted struct {
	rdma.Provider
	name   string
	events chan rdma.Event
	closed chan struct{}
	gone   chan rdma.RegionID

	regions          rdma.RegionID // the most recently assigned region ID
	hostOnly         bool          // Register refuses device memory
	hold             chan struct{} // if set, Register blocks until the channel is closed
	posted           chan *rdma.Write
	full             bool          // Post returns ErrFull; set before the first Post
	quiesce          chan rdma.Tag // receives the tag of each Quiesce call
	widened          []int         // the ranks of each Widen call
	granted, revoked []rdma.GrantID
}

func newScripted(name string) *scripted {
	return &scripted{name: name, events: make(chan rdma.Event, 8), closed: make(chan struct{}), gone: make(chan rdma.RegionID, 8),
		posted: make(chan *rdma.Write, 8), quiesce: make(chan rdma.Tag, 8)}
}

func (s *scripted) Name() string                  { return s.name }
func (s *scripted) Connect(rdma.Connection) error { return nil }
func (s *scripted) Grant(g rdma.Grant) error      { s.granted = append(s.granted, g.ID); return nil }
func (s *scripted) Revoke(id rdma.GrantID)        { s.revoked = append(s.revoked, id) }
func (s *scripted) Fence(rdma.SessionID)          {}
func (s *scripted) Close() error                  { close(s.closed); return nil }
func (s *scripted) Quiesce(tag rdma.Tag)          { s.quiesce <- tag }
func (s *scripted) Post(_ rdma.SessionID, ws []*rdma.Write) error {
	if s.full {
		return rdma.ErrFull
	}
	for _, w := range ws {
		s.posted <- w
	}
	return nil
}

func (s *scripted) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	if s.hostOnly && m.Device() != nil {
		return rdma.Descriptor{}, rdma.ErrDeviceMemory
	}
	if s.hold != nil {
		<-s.hold
	}
	s.regions++
	return rdma.Descriptor{Region: s.regions, Bytes: m.Len()}, nil
}

func (s *scripted) Deregister(id rdma.RegionID) error {
	s.gone <- id
	return nil
}

func (s *scripted) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	select {
	case evs[0] = <-s.events:
		return 1, nil
	case <-ctx.Done():
		return 0, ctx.Err()
	case <-s.closed:
		return 0, rdma.ErrClosed
	}
}

// grants is a fixture: a transport actor with two providers and one grant installed in both.
type grants struct {
	t        *testing.T
	system   *actor.ActorSystem
	pid      *actor.PID
	shm, tcp *scripted
	replies  chan any
	owner    *actor.PID
	writer   messages.Node
	id       rdma.GrantID
}

func newGrants(t *testing.T) *grants {
	g := &grants{
		t: t, shm: newScripted("shm"), tcp: newScripted("tcp"), replies: make(chan any, 32),
		writer: messages.Node{Name: "b", Incarnation: 2}, id: rdma.GrantID{7},
	}
	g.system = actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
	env := &actors.Env{System: g.system, Clock: actors.RealClock{}, Log: zap.NewNop()}
	props, err := transport.New(env, messages.Node{Name: "a", Incarnation: 1}, []rdma.Provider{g.shm, g.tcp})
	if err != nil {
		t.Fatal(err)
	}
	g.pid = g.system.Root.Spawn(props)
	g.owner = g.system.Root.Spawn(g.recorderProps())
	t.Cleanup(func() { _ = g.system.Root.StopFuture(g.pid).Wait() })
	g.register()
	g.send(&actors.InstallGrant{Owner: g.owner, Grant: g.id, Writer: g.writer})
	if m := expect[*actors.GrantInstalled](g); m.Err != nil {
		t.Fatal(m.Err)
	}
	return g
}

// recorderProps returns the Props of an actor that records the transport's replies in g.replies.
func (g *grants) recorderProps() *actor.Props {
	return actor.PropsFromFunc(func(c actor.Context) {
		switch m := c.Message().(type) {
		case *actors.GrantInstalled, *actors.GrantRevoked, *actors.SessionFenced, *actors.MemoryRegistered, *actors.SessionUp,
			*actors.WriteDone, *actors.WriteNotTaken, *actors.RoomQuiesced, *actors.FenceLink:
			g.replies <- m
		}
	})
}

// register registers a new region for g.owner and returns its ID.
func (g *grants) register() rdma.RegionID {
	g.t.Helper()
	m, err := rdma.NewMemory("pool", 4096)
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() { m.Close() })
	g.send(&actors.RegisterMemory{Owner: g.owner, Memory: []*rdma.Memory{m}})
	return rdma.RegionID(expect[*actors.MemoryRegistered](g).Regions[0].Keys[0].Region)
}

func (g *grants) send(m any) { g.system.Root.Send(g.pid, m) }

func expect[M any](g *grants) M {
	g.t.Helper()
	select {
	case m := <-g.replies:
		if m, ok := m.(M); ok {
			return m
		}
		g.t.Fatalf("got unexpected %T %+v", m, m)
	case <-time.After(10 * time.Second):
		g.t.Fatal("no reply within 10 s")
	}
	panic("not reached")
}

// inFlight returns the transport's counters, after the transport has handled all earlier messages.
func (g *grants) inFlight() actors.InFlight {
	done := make(chan actors.InFlight, 1)
	g.send(&actors.InspectTransport{Reply: func(n actors.InFlight) { done <- n }})
	return <-done
}

// connect opens a session on provider p.
func (g *grants) connect(p *scripted, number uint64) {
	g.send(&actors.ConnectSession{Node: g.writer, Provider: p.name, Generation: rdma.Generation{Number: number}, Reply: g.owner})
}

func (g *grants) fence(p *scripted, number uint64, open ...rdma.OpenGrant) []rdma.OpenGrant {
	g.t.Helper()
	gen := rdma.Generation{Number: number}
	g.send(&actors.FenceSession{Node: g.writer, Generation: gen, Reply: g.owner})
	g.inFlight()
	p.events <- rdma.Fenced{Session: rdma.SessionID{Peer: g.writer.String(), Generation: gen}, Open: open}
	return expect[*actors.SessionFenced](g).Open
}

// A grant that one provider's fence leaves open stays open. Fencing the session on another provider
// does not close it, and neither does fencing an unknown session.
func TestAGrantIsOpenUntilEveryProviderHasClosedIt(t *testing.T) {
	g := newGrants(t)
	held := rdma.OpenGrant{Grant: g.id, Reason: "stopped inside a copy"}
	open := func(what string, got []rdma.OpenGrant) {
		t.Helper()
		if fmt.Sprint(got) != fmt.Sprint([]rdma.OpenGrant{held}) {
			t.Errorf("%s: open grants are %v, want %v", what, got, held)
		}
	}
	g.connect(g.shm, 1)
	open("its own fence", g.fence(g.shm, 1, held))
	g.connect(g.tcp, 2)
	open("the fence of another provider", g.fence(g.tcp, 2))
	g.send(&actors.FenceSession{Node: g.writer, Generation: rdma.Generation{Number: 1}, Reply: g.owner})
	open("a repeated fence", expect[*actors.SessionFenced](g).Open)

	g.send(&actors.RevokeGrant{Owner: g.owner, Grant: g.id})
	g.tcp.events <- rdma.Revoked{Grant: g.id, Closed: true}
	g.inFlight()
	g.shm.events <- rdma.Revoked{Grant: g.id}
	if expect[*actors.GrantRevoked](g).Closed {
		t.Error("the grant is closed while one provider has it open")
	}
	g.shm.events <- rdma.Revoked{Grant: g.id, Closed: true} // unsolicited: the writer's process resumed or died
	if !expect[*actors.GrantRevoked](g).Closed {
		t.Error("the grant is open")
	}
	if n := g.inFlight(); n.Grants != 0 {
		t.Errorf("%d grants are left", n.Grants)
	}
}

// The memory of a stopped engine stays registered until its last grant closes.
func TestAStoppedEnginesMemoryStaysRegisteredUntilItsLastGrantCloses(t *testing.T) {
	g := newGrants(t)
	ended := make(chan int, 1)
	g.send(&actors.EndOwner{Owner: g.owner, Done: func(open int) { ended <- open }})
	g.inFlight()
	g.tcp.events <- rdma.Revoked{Grant: g.id, Closed: true}
	g.shm.events <- rdma.Revoked{Grant: g.id}
	if open := <-ended; open != 1 {
		t.Errorf("%d grants are open, want 1", open)
	}
	if g.inFlight(); len(g.shm.gone)+len(g.tcp.gone) != 0 {
		t.Error("the memory of an open grant was deregistered")
	}
	// A new engine with the same name keeps its own memory registered.
	next := g.register()
	g.shm.events <- rdma.Revoked{Grant: g.id, Closed: true}
	for _, p := range []*scripted{g.shm, g.tcp} {
		if id := <-p.gone; id == next {
			t.Errorf("%s: the memory of the engine that came next was deregistered", p.name)
		}
	}
	n := g.inFlight()
	for wait := time.Now(); n.Engines != 1 && time.Since(wait) < 10*time.Second; n = g.inFlight() { // deregistration runs outside the actor
		time.Sleep(time.Millisecond)
	}
	if n.Grants != 0 || n.Engines != 1 {
		t.Errorf("got %+v, want only the next engine", n)
	}
	if len(g.shm.gone)+len(g.tcp.gone) != 0 {
		t.Error("a region that the stopped engine does not own was deregistered")
	}
}

// A room cannot choose its provider, so registration fails if any provider cannot access the memory.
// The error gives the remedy, and no provider keeps the memory registered.
func TestRegistrationFailsIfAProviderCannotAccessDeviceMemory(t *testing.T) {
	g := newGrants(t)
	backing, err := rdma.NewMemory("gpu", 4096)
	if err != nil {
		t.Fatal(err)
	}
	defer backing.Close()
	gpu, err := rdma.NewDeviceMemory("gpu", rdma.DMABuf{File: backing.File(), Addr: 1 << 40, Bytes: 4096})
	if err != nil {
		t.Fatal(err)
	}
	g.tcp.hostOnly = true // tcp registers second, after shm has succeeded
	g.send(&actors.RegisterMemory{Owner: g.owner, Memory: []*rdma.Memory{gpu}})
	err = expect[*actors.MemoryRegistered](g).Err
	if !errors.Is(err, rdma.ErrDeviceMemory) || !strings.Contains(err.Error(), `"gpu", 4096 bytes) with tcp`) || !strings.Contains(err.Error(), "verbs alone") {
		t.Errorf("got %v", err)
	}
	select {
	case <-g.shm.gone:
	case <-time.After(10 * time.Second):
		t.Error("the memory is still registered with the first provider")
	}
}

// If a fence closes a grant that a revoke left open, the grant's owner is notified. The room cannot
// rely on asking later, because the remote node may be gone by then.
func TestAGrantClosedByAFenceIsReportedToItsOwner(t *testing.T) {
	g := newGrants(t)
	g.connect(g.shm, 1)
	g.send(&actors.RevokeGrant{Owner: g.owner, Grant: g.id})
	g.inFlight()
	g.shm.events <- rdma.Revoked{Grant: g.id}
	g.tcp.events <- rdma.Revoked{Grant: g.id, Closed: true}
	if expect[*actors.GrantRevoked](g).Closed {
		t.Fatal("the grant is closed while a provider has it open")
	}
	gen := rdma.Generation{Number: 1}
	g.send(&actors.FenceSession{Node: g.writer, Generation: gen, Reply: g.owner})
	g.inFlight()
	g.shm.events <- rdma.Fenced{Session: rdma.SessionID{Peer: g.writer.String(), Generation: gen}}
	if m := expect[*actors.GrantRevoked](g); !m.Closed || m.Grant != g.id {
		t.Errorf("got %+v, want a closed grant", m)
	}
	if open := expect[*actors.SessionFenced](g).Open; len(open) != 0 {
		t.Errorf("open grants are %v", open)
	}
	if n := g.inFlight(); n.Grants != 0 {
		t.Errorf("%d grants are left", n.Grants)
	}
}

// The transport requests a fence for the grants that a stopped engine leaves open. No room remains
// to request it, and the engine's memory cannot be released until the grants close.
func TestOpenGrantsOfAnEngineThatIsGoneAreFenced(t *testing.T) {
	g := newGrants(t)
	g.connect(g.tcp, 1)
	quiet := make(chan bool, 1)
	g.send(&actors.EndOwner{Owner: g.owner, Done: func(int) {}, Quiet: func() { quiet <- true }})
	g.inFlight()
	g.shm.events <- rdma.Revoked{Grant: g.id, Closed: true}
	g.tcp.events <- rdma.Revoked{Grant: g.id}
	if m := expect[*actors.FenceLink](g); m.Node != g.writer {
		t.Errorf("got a fence request for %v, want %v", m.Node, g.writer)
	}
	select {
	case <-quiet:
		t.Fatal("the memory is free while a grant is open")
	default:
	}
	g.fence(g.tcp, 1)
	select {
	case <-quiet:
	case <-time.After(10 * time.Second):
		t.Error("the memory is not free after the fence")
	}
}
