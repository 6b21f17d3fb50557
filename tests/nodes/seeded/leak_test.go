package seeded_test

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/actors/registry"
	"kvferry/pairing"
)

func (p *process) ask(id string, m any) {
	p.env.System.Root.Send(actor.NewPID(p.env.System.Address(), id), m)
}

func (p *process) awaitPair(ready func()) {
	p.ask(p.env.Names.Registry(), &registry.AwaitPair{Prefill: "p", Decode: "d", Ready: ready, Over: func() bool { return p.dead }})
}

// pairs formats the pair status of every registry.
func (d *run) pairs() string {
	var all []string
	for _, h := range d.hosts {
		if h.process == nil {
			all = append(all, h.name+" is down")
			continue
		}
		h.process.ask(h.process.env.Names.Registry(), &registry.Status{Reply: func(pairs []pairing.PairStatus, _ []pairing.EngineStatus) {
			for _, p := range pairs {
				all = append(all, fmt.Sprintf("%s: %s %d/%d %d/%d %v", h.name, p.State, p.PrefillHave, p.PrefillWant, p.DecodeHave, p.DecodeWant, p.Reasons))
			}
		}})
	}
	d.loop.Run(time.Millisecond, nil)
	return strings.Join(all, "; ")
}

// alive counts the running actors by name, ignoring incarnations.
func (d *run) alive() map[string]int {
	all := map[string]int{}
	for _, p := range d.processes {
		for id, n := range p.alive {
			parts := strings.Split(id, "/")
			if len(parts) == 3 {
				parts[2] = parts[2][:strings.LastIndex(parts[2], "-")]
			}
			all[p.name+":"+strings.Join(parts, "/")] += n
		}
	}
	return all
}

// changedActors lists the actors whose count differs from before.
func (d *run) changedActors(before map[string]int) (all []string) {
	now := d.alive()
	for id, n := range now {
		if n != before[id] {
			all = append(all, fmt.Sprintf("%d of %s", n, id))
		}
	}
	for id := range before {
		if now[id] == 0 {
			all = append(all, "none of "+id)
		}
	}
	slices.Sort(all)
	return all
}

// rest waits until all resources are released and, unless before is nil, the same actors run as before.
func (d *run) rest(before map[string]int) {
	var open []string
	for range 600 { // seconds
		if open = d.leaks(); before != nil {
			open = append(open, d.changedActors(before)...)
		}
		if len(open) == 0 {
			return
		}
		d.loop.Run(time.Second, nil)
	}
	d.fail("not at rest after ten minutes: %s", strings.Join(open, "; "))
}

// leaks lists the resources that are still held.
func (d *run) leaks() (open []string) {
	answers, sessions := 0, 0
	if d.idleAfter == 0 {
		sessions = len(d.hosts) - 1
	}
	for _, s := range d.slots {
		s.engine.send(&actors.Inspect{Reply: func(h actors.Holding) {
			answers++
			if h.PagesFree != h.PagesTotal || h.SlotsFree != h.SlotsTotal || h.RowsFree != h.RowsTotal ||
				h.Rooms+h.Waiting+h.Held+h.Unannounced+h.Quarantined != 0 {
				open = append(open, fmt.Sprintf("%+v", h))
			}
		}})
	}
	for _, h := range d.hosts {
		h.process.ask(h.process.env.Names.Transport(), &actors.InspectTransport{Reply: func(n actors.InFlight) {
			answers++
			if want := (actors.InFlight{Sessions: sessions, Engines: len(h.slots)}); n != want {
				open = append(open, fmt.Sprintf("%s: in flight %+v, want %+v", h.name, n, want))
			}
		}})
	}
	d.loop.Run(10*time.Millisecond, nil)
	if want := len(d.slots) + len(d.hosts); answers != want {
		open = append(open, fmt.Sprintf("%d of %d actors answer", answers, want))
	}
	return open
}

// end stops every node and requires all actors to exit. The trees must hold their engines' memory until then.
func (d *run) end() {
	for _, s := range d.slots {
		if s.engine == nil || !s.engine.serving {
			continue
		}
		err := s.engine.Memory[0].Close()
		if err == nil {
			d.fail("%s: its memory was closed while it serves", s.engine.id)
		}
	}
	for _, h := range d.hosts {
		if h.process != nil {
			h.process.tree.Stop()
		}
	}
	d.loop.Run(time.Second, nil)
	if left := d.changedActors(nil); len(left) > 0 {
		d.fail("actors that do not end: %s", strings.Join(left, "; "))
	}
	for _, p := range d.processes {
		if len(p.alive) == 0 {
			idle = append(idle, p.system)
		}
	}
	for _, m := range d.memory {
		if err := m.Close(); err != nil {
			d.fail("after all trees have stopped: %v", err)
		}
	}
}
