package ring

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/engine/packing"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// The sizes of an engine's default ring, and of a room's default writes.
const (
	slotBytes  = 16 << 20
	ringSlots  = 15
	writeBytes = 8 << 20
	window     = 16
)

// stage moves one thing at a time.
type stage struct {
	rate float64 // bytes per nanosecond, which is GB/s
	free time.Duration
}

// world runs a sending and a receiving Machine in virtual time. It moves no bytes.
type world struct {
	t                     *testing.T
	now                   time.Duration
	due                   []task
	sender, receiver      *Machine
	gather, wire, scatter stage
	latency               time.Duration // of every message, order and answer
	grants                uint64

	slots   uint64 // of each ring that is attached
	frozen  bool   // the provider does not complete new writes
	posted  Post   // the last
	stopped map[messages.Engine]bool
	tamper  func(*messages.Ring)
	orders  int
	rooms   []*testRoom

	describe func(*messages.Region)      // changes the ring of each engine
	takes    func(*Machine, Effect) bool // carries out an effect in place of the world
}

type task struct {
	at time.Duration
	do func()
}

type testRoom struct {
	post           Post
	writes, posted int
	landed         int
	arrived        uint64
	endedAt        time.Duration
	err            error
	last           Written
}

var nodes = [2]messages.Node{{Name: "p"}, {Name: "d"}}

func newWorld(t *testing.T, gather, wire, scatter float64) *world {
	w := &world{
		t: t, gather: stage{rate: gather}, wire: stage{rate: wire}, scatter: stage{rate: scatter}, latency: 50 * time.Microsecond,
		slots: ringSlots, stopped: map[messages.Engine]bool{}, tamper: func(*messages.Ring) {},
		describe: func(*messages.Region) {}, takes: func(*Machine, Effect) bool { return false },
	}
	w.sender, w.receiver = New(Limits{}, w.newGrant), New(Limits{}, w.newGrant)
	w.step(w.sender, Connect{Node: nodes[1]})
	w.step(w.receiver, Connect{Node: nodes[0]})
	return w
}

func (w *world) newGrant() (id rdma.GrantID) {
	w.grants++
	binary.BigEndian.PutUint64(id[:], w.grants)
	return id
}

func (w *world) after(d time.Duration, do func()) {
	i, _ := slices.BinarySearchFunc(w.due, w.now+d+1, func(t task, at time.Duration) int { return cmp.Compare(t.at, at) })
	w.due = slices.Insert(w.due, i, task{w.now + d, do})
}

// through calls do when a stage has moved some bytes, and its answer has come back.
func (w *world) through(s *stage, bytes uint64, do func()) {
	s.free = max(s.free, w.now+w.latency) + time.Duration(float64(bytes)/s.rate)
	w.after(s.free+w.latency-w.now, do)
}

func (w *world) run() {
	for len(w.due) > 0 {
		next := w.due[0]
		w.now, w.due = next.at, w.due[1:]
		next.do()
	}
}

func (w *world) step(m *Machine, ev Event) {
	for _, effect := range m.Step(time.Unix(0, int64(w.now)), ev) {
		if !w.takes(m, effect) {
			w.carry(m, effect)
		}
	}
	if m.Deadline().Equal(time.Unix(0, int64(w.now))) { // nothing is lost here, so later ticks are not needed
		w.after(0, func() { w.step(m, Tick{}) })
	}
}

func (w *world) carry(m *Machine, effect Effect) {
	switch e := effect.(type) {
	case Send:
		to, from := w.receiver, nodes[0]
		if m == w.receiver {
			to, from = w.sender, nodes[1]
		}
		w.tamper(e.Message)
		w.after(w.latency, func() { w.step(to, Received{from, e.Message}) })
	case Order:
		bus := map[bool]*stage{false: &w.gather, true: &w.scatter}[e.Scatter]
		if w.orders++; !w.stopped[e.Engine] {
			w.through(bus, e.Bytes, func() { w.step(m, Done{Engine: e.Engine, Orders: []uint64{e.ID}}) })
		}
	case Move:
		if w.frozen {
			return
		}
		n, arrival := packing.BytesOf(e.Copies), rdma.Arrival{Count: 1}
		w.through(&w.wire, n, func() {
			w.step(w.receiver, SlotArrived{e.Grant, arrival, n})
			w.step(m, Moved{Part: e.Part, Outcome: rdma.Landed, Arrivals: []rdma.Arrival{arrival}})
		})
	case CloseSlot:
		w.after(2*w.latency, func() { w.step(m, SlotClosed{Grant: e.Grant}) })
	case Arrived:
		r := w.rooms[e.Room.Room]
		r.arrived += e.Bytes
		r.endedAt = w.now
	case Unscattered:
		r := w.rooms[e.Room.Room]
		r.err = cmp.Or(r.err, e.Err)
	case Written:
		r := w.rooms[e.Room.Room]
		if r.err, r.endedAt, r.last = cmp.Or(r.err, e.Err), w.now, e; e.Outcome == rdma.Landed {
			r.landed++
			w.after(0, func() { w.post(r) })
		}
	}
}

// engine attaches an engine, unless it is attached. It has a ring unless its name begins with "mapped".
func (w *world) engine(m *Machine, name string) (messages.Engine, paths.Memory) {
	e, regions := engineNamed(name), []*messages.Region{{Bytes: 1 << 40}}
	if strings.HasPrefix(name, "mapped") {
		return e, paths.Read(regions)
	}
	regions = append(regions, &messages.Region{Bytes: w.slots * slotBytes, SlotBytes: slotBytes})
	if w.describe(regions[1]); m.ringOf(e) == nil {
		w.step(m, Attach{e, paths.Read(regions), m == w.sender})
	}
	return e, paths.Read(regions)
}

// Each write has four layers of 4,096 shuffled pages of 512 bytes.
var pages, grantedPages = func() (pairs []kv.PairRun, runs []kv.Run) {
	for i := range uint32(4096) {
		pairs, runs = append(pairs, kv.PairRun{Source: i * 7 % 4096, Target: 2 * (i * 11 % 4096), Count: 1}), append(runs, kv.Run{First: 2 * i, Count: 1})
	}
	return pairs, runs
}()

func layer(n int) kv.Place { return kv.Place{Offset: uint64(n) << 24, UnitStride: 512} }

func (w *world) room(from, to string, bytes int) *testRoom {
	r := &testRoom{writes: bytes / writeBytes}
	p := &r.post
	p.Node, p.Room.Room, p.Tag, p.Grant = nodes[1], uint64(len(w.rooms)), rdma.Tag(len(w.rooms)), w.newGrant()
	p.From, p.Source = w.engine(w.sender, from)
	p.To, p.Target = w.engine(w.receiver, to)
	install := Install{From: p.From, To: p.To, Node: nodes[0], Room: p.Room, Grant: p.Grant}
	for n := range 4 * r.writes {
		install.Ranges = append(install.Ranges, kv.Range{Offset: layer(n).Offset, UnitStride: 512, Bytes: 512, Count: [2]uint32{1, 1}, Runs: grantedPages})
	}
	if w.rooms = append(w.rooms, r); len(p.Target.Regions) > 1 {
		w.step(w.receiver, install)
	}
	for range window {
		w.post(r)
	}
	return r
}

func (w *world) post(r *testRoom) {
	if r.posted == r.writes || r.err != nil {
		return
	}
	p := r.post
	for n := 4 * r.posted; len(p.Copies) < 4; n++ {
		p.Copies = append(p.Copies, kv.Copy{Source: layer(n), Target: layer(n), Bytes: 512, Count: [2]uint32{1, 1}, Runs: pages})
	}
	r.posted, w.posted = r.posted+1, p
	w.step(w.sender, p)
}

// The stages work at the same time, so a room takes little longer than the slowest stage alone. Its writes
// share parts, so each engine gets one order for each slot's worth. The times are virtual.
func TestARoomTakesAsLongAsItsSlowestStage(t *testing.T) {
	const bytes = 640 << 20
	for _, rates := range [][3]float64{{50, 45, 50}, {25, 45, 25}, {50, 12, 50}, {50, 50, 50}} {
		for _, sides := range [][2]string{{"p", "d"}, {"mapped", "d"}, {"p", "mapped"}} {
			w := newWorld(t, rates[0], rates[1], rates[2])
			r := w.room(sides[0], sides[1], bytes)
			w.run()
			ratio := float64(r.endedAt) / (bytes / slices.Min(rates[:]))
			t.Logf("%v at %v GB/s: %v, %.2f times the slowest stage, %d orders", sides, rates, r.endedAt.Round(100*time.Microsecond), ratio, w.orders)
			if rings := len(r.post.Source.Regions) + len(r.post.Target.Regions) - 2; r.landed != r.writes || ratio > 1.25 || w.orders != rings*bytes/slotBytes {
				t.Errorf("%d of %d writes have landed", r.landed, r.writes)
			}
		}
	}
}

func TestStoppedEnginesDoNotStopTheOthers(t *testing.T) {
	for _, stops := range []string{"senders", "receivers"} {
		w := newWorld(t, 50, 50, 50)
		for n := range ringSlots / 2 {
			from, to := fmt.Sprint("stopped", n), "d"
			if w.stopped[messages.Engine{Instance: from}] = true; stops == "receivers" {
				from, to = "p", from
			}
			w.room(from, to, 256<<20)
			w.run()
		}
		r := w.room("p", "d", 256<<20)
		if w.run(); r.landed != r.writes || r.arrived != 256<<20 {
			t.Errorf("beside stopped %s, %d of %d writes have landed", stops, r.landed, r.writes)
		}
	}
}

// The writes and the grant of a room end at once. Only the slots of the open orders stay taken.
func TestTheMachineDoesNotWaitForAStoppedEngine(t *testing.T) {
	for _, stopped := range []string{"p", "d"} {
		w := newWorld(t, 50, 50, 50)
		w.stopped[messages.Engine{Instance: stopped}] = true
		r := w.room("p", "d", 64<<20)
		w.run()
		w.step(w.sender, Quiesce{r.post.Tag})
		w.step(w.receiver, Revoke{r.post.Grant})
		w.run()
		m := map[string]*Machine{"p": w.sender, "d": w.receiver}[stopped]
		if free := len(m.rings[0].free); r.err == nil && r.landed != r.writes || len(w.sender.sender.parts) > 0 || len(m.orders) != 4 || free != ringSlots-4 {
			t.Errorf("%s has %d orders and %d free slots, and the writes have ended with %v", stopped, len(m.orders), free, r.err)
		}
		w.step(m, Detach{messages.Engine{Instance: stopped}})
		if open := w.sender.Open() + w.receiver.Open(); open > 0 {
			t.Errorf("%d things are open after the detach of %s", open, stopped)
		}
	}
}

func TestAPartOutsideItsGrantIsNeverScattered(t *testing.T) {
	w := newWorld(t, 50, 50, 50)
	w.tamper = func(r *messages.Ring) {
		if units := r.GetFilled().GetUnits(); units != nil {
			units[len(units)-4]++ // only even pages are granted
		}
	}
	r := w.room("mapped", "d", 16<<20)
	if w.run(); w.orders > 0 || r.err == nil || !strings.Contains(r.err.Error(), "is outside of the grant") {
		t.Errorf("%d orders, and the writes have ended with %v", w.orders, r.err)
	}
}

// Time on a slow wire does not count against the engine that gets the part next.
func TestAnEngineIsNotBlamedForASlowWire(t *testing.T) {
	w := newWorld(t, 50, slotBytes/float64(2*patience), 50)
	w.stopped[messages.Engine{Instance: "d"}] = true
	r := w.room("p", "d", slotBytes)
	w.run()
	if w.step(w.sender, Tick{}); r.err != nil {
		t.Fatalf("at once after the write: %v", r.err)
	}
	w.now += patience
	if w.step(w.sender, Tick{}); r.err == nil {
		t.Error("the writes still wait for the stopped engine")
	}
}
