package seeded_test

import (
	"time"

	"kvferry/tests/support/fabric"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// injectFaults runs random requests under random faults, and waits until the faults have healed.
func (d *run) injectFaults() {
	d.faults = true
	d.deaths = map[string]int{}
	for _, c := range []struct {
		class string
		most  int
	}{{"room", 300}, {"engines", 1500}, {"peers", 2000}, {"top", 20000}} {
		if d.chance(0.5) {
			d.deaths[c.class] = 1 + d.rng.IntN(c.most)
		}
	}
	d.net.SetFaults(fabric.Faults{
		Latency: 200 * time.Microsecond, Jitter: 2 * time.Millisecond, MessageLoss: d.some(0.1), MessageDuplicate: d.some(0.1), Hold: d.chance(0.5),
	})
	for room := range uint64(5 + d.rng.IntN(10)) {
		at, length := d.upTo(10*time.Second), 1+d.rng.Uint64N(200)
		prefix := uint64(0)
		if d.chance(0.3) {
			prefix = d.rng.Uint64N(length + 1)
		}
		for number := range uint32(1 + d.rng.IntN(3)) {
			abort := d.chance(0.2)
			d.loop.AfterFunc(at, func() { d.open(room+1, number, length, prefix, abort) })
			at += d.upTo(4 * time.Second)
		}
	}
	for range d.rng.IntN(4) {
		d.loop.AfterFunc(d.upTo(12*time.Second), d.cut)
	}
	if d.chance(0.3) {
		h := d.hosts[d.rng.IntN(4)]
		d.loop.AfterFunc(d.upTo(12*time.Second), func() {
			if h.process != nil {
				h.process.crash()
			}
		})
	}
	d.loop.Run(15*time.Second, nil)
	d.faults = false
	d.net.SetFaults(fabric.DefaultFaults)
	d.loop.Run(time.Minute, func() bool { return d.pending == 0 })
	d.loop.Run(time.Second, nil) // let the nodes propagate the last changes
	d.trace("the faults are over")
}

// cut cuts a pair of hosts for a while: their messages, their data, or both.
func (d *run) cut() {
	i := d.rng.IntN(4)
	a, b := d.hosts[i], d.hosts[(i+1+d.rng.IntN(3))%4]
	what := d.rng.IntN(4)
	d.trace("cut between %s and %s: %s", a.name, b.name, []string{"all", "data", "messages", "messages one way"}[what])
	switch what {
	case 0:
		d.net.Cut(a.ip, b.ip)
		d.partitioned[[2]*host{a, b}], d.partitioned[[2]*host{b, a}] = true, true
	case 2:
		d.net.CutMessages(a.ip, b.ip)
	case 3:
		d.net.CutOneWay(a.ip, b.ip)
	}
	if what < 2 {
		d.wire.Cut(a.name, b.name)
	}
	d.pending++
	d.loop.AfterFunc(d.upTo(5*time.Second), func() {
		d.pending--
		d.trace("heal between %s and %s", a.name, b.name)
		d.net.Heal(a.ip, b.ip)
		delete(d.partitioned, [2]*host{a, b})
		delete(d.partitioned, [2]*host{b, a})
		if a.process != nil && b.process != nil {
			d.wire.Heal(a.name, b.name)
		}
	})
}

// writeFaults draws this run's fault rates and returns a function that applies them to writes.
func (d *run) writeFaults() func(from, to string, w *rdma.Write) mem.Fate {
	most := 10 * time.Millisecond << d.rng.IntN(6)
	lost, vanish, tear, slow, late := d.some(0.05), d.some(0.05), d.some(0.02), d.some(0.5), d.some(0.05)
	return func(string, string, *rdma.Write) (f mem.Fate) {
		if !d.faults {
			return f
		}
		if d.chance(slow) {
			f.Delay = d.upTo(most)
		}
		f.Lost, f.Vanish, f.Tear = d.chance(lost), d.chance(vanish), d.chance(tear)
		if d.chance(late) {
			f.Late = d.upTo(5 * time.Second)
		}
		return f
	}
}

// dies reports whether an actor must fail at this message. Each class counts down to its next failure.
func (d *run) dies(id string) bool {
	k := class(id)
	if !d.faults || d.deaths[k] == 0 {
		return false
	}
	if d.deaths[k]--; d.deaths[k] > 0 {
		return false
	}
	if k == "room" { // only room actors fail more than once per run
		d.deaths[k] = 1 + d.rng.IntN(300)
	}
	return true
}
