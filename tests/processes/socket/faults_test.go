package socket

import (
	"fmt"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/tests/support/extent"
)

const (
	prefill = messages.Role_ROLE_PREFILL
	decode  = messages.Role_ROLE_DECODE
)

var sides = map[messages.Role]string{prefill: "prefill", decode: "decode"}

// stages lists the points in a room's life at which an engine fails, with the calls that lead there.
var stages = []struct {
	name string
	to   func(r *room, victim *engineProcess)
}{
	{"not opened", func(*room, *engineProcess) {}},
	{"asked", func(r *room, victim *engineProcess) {
		if victim == r.prefill {
			r.open()
		} else {
			r.receive()
		}
	}},
	{"granted", func(r *room, _ *engineProcess) { r.open(); r.receive(); r.granted() }},
	{"half sent", func(r *room, _ *engineProcess) { r.open(); r.receive(); r.granted(); r.half() }},
	{"all sent", func(r *room, _ *engineProcess) { r.open(); r.receive(); r.half(); r.last() }},
}

// fault is a way to make an engine fail, and to recover it.
type fault struct {
	name string
	fail func(e *engineProcess)
	back func(t *testing.T, e *engineProcess) *engineProcess
}

var faults = []fault{
	{"killed", func(e *engineProcess) { e.kill() }, func(t *testing.T, e *engineProcess) *engineProcess { return e.restart(t) }},
	{"cut off", func(e *engineProcess) { e.cut() }, func(_ *testing.T, e *engineProcess) *engineProcess { e.attach(); return e }},
	{"stopped", func(e *engineProcess) { e.stop() }, func(_ *testing.T, e *engineProcess) *engineProcess { e.resume(); return e }},
}

// Whenever an engine fails, the other side's room ends and its pages are released. The failed
// engine can use all its pages after it recovers. Other engines on the same nodes keep working.
func TestAnEngineMayFailAtAnyMoment(t *testing.T) {
	extent.Long(t, "30 engines fail, and some rooms wait for their limit")
	p := startNode(t, "p")
	d := startNode(t, "d", p)
	undisturbed := runBystanders(t, p, d)
	pd, pm := p.memory()
	dd, dm := d.memory()
	for _, fault := range faults {
		for _, side := range []messages.Role{prefill, decode} {
			t.Run(sides[side]+" "+fault.name, func(t *testing.T) {
				for i := range stages {
					t.Run(stages[i].name, func(t *testing.T) {
						extent.OneIn(t, 3)
						t.Parallel()
						a := startEngine(t, p, prefill, fmt.Sprintf("p-%.3s-%d-%d", fault.name, side, i))
						b := startEngine(t, d, decode, fmt.Sprintf("d-%.3s-%d-%d", fault.name, side, i))
						fail(t, a, b, side, i, fault)
					})
				}
			})
		}
	}
	undisturbed()
	for _, leaked := range []string{p.leaked(pd, pm), d.leaked(dd, dm)} {
		if leaked != "" {
			t.Error(leaked)
		}
	}
	d.close()
	p.close()
}

// fail injects a fault into one side's engine at a stage of a room, and checks that both recover.
func fail(t *testing.T, a, b *engineProcess, side messages.Role, stage int, f fault) {
	a.paired(b.Instance)
	b.paired(a.Instance)
	r := newRoom(a, b, all(a, false), all(b, true))
	r.limit = 3 * time.Second // ends the rooms whose failure neither node can detect
	victim, other, h := a, b, r.received
	if side == decode {
		victim, other, h = b, a, r.sent
	}
	stages[stage].to(r, victim)
	time.Sleep(time.Duration(stage) * 2 * time.Millisecond) // the transfer may be in progress or finished
	f.fail(victim)
	if stage < 2 { // the other side has made no call yet
		if side == decode {
			r.open()
		} else {
			r.receive()
		}
	}
	end := other.ended(h)
	t.Logf("the other side: %+v", end)
	if end.complete && side == prefill {
		r.arrived()
	}
	if victim = f.back(t, victim); side == prefill {
		a = victim
	} else {
		b = victim
	}
	a.paired(b.Instance)
	b.paired(a.Instance)
	newRoom(a, b, all(a, true), all(b, false)).transfer()
}

// runBystanders transfers rooms between two extra engines until end is called. All rooms must
// complete, and none may wait for a suspended engine. Short delays are expected: an engine that
// reattaches makes the nodes start a new connection generation, for which all rooms wait.
func runBystanders(t *testing.T, p, d *nodeProcess) (end func()) {
	t.Helper()
	a, b := startEngine(t, p, prefill, "bystander-p"), startEngine(t, d, decode, "bystander-d")
	a.paired(b.Instance)
	b.paired(a.Instance)
	stop, done := make(chan struct{}), make(chan struct{})
	rooms, longest := 0, time.Duration(0)
	newRoom(a, b, []uint32{1}, []uint32{1}).transfer() // sets up the connection between the nodes
	go func() {
		defer close(done)
		for !t.Failed() {
			select {
			case <-stop:
				return
			case <-time.After(20 * time.Millisecond):
			}
			began := time.Now()
			newRoom(a, b, []uint32{1, 5}, []uint32{uint32(rooms) % 64, uint32(rooms+1) % 64}).transfer()
			longest = max(longest, time.Since(began))
			rooms++
		}
	}()
	return func() {
		t.Helper()
		close(stop)
		<-done
		if rooms == 0 || longest > 15*time.Second {
			t.Errorf("%d rooms of other engines, the longest took %s", rooms, longest)
		}
	}
}
