package seeded_test

import (
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// slot is the position of a rank, which successive attachments fill.
type slot struct {
	*host
	instance string
	role     messages.Role
	layout   *kv.Instance
	rank     kv.Rank
	engine   *attachment // the newest; nil: none yet
}

// attachment is one incarnation of a slot's engine. It lasts until the engine's actor or process fails.
type attachment struct {
	harness.Engine
	slot    *slot
	process *process
	id      messages.Engine
	pid     *actor.PID
	serving bool
	gone    bool
	callers []*caller
	owners  owners
}

// attach attaches an engine to the current process, and again whenever its actor fails.
func (s *slot) attach() {
	d, p := s.run, s.process
	if p == nil {
		return // the host is down; its next process attaches the engine
	}
	d.attachments++
	a := &attachment{slot: s, process: p, id: messages.Engine{Instance: s.instance, Rank: s.rank, Incarnation: d.attachments}}
	a.Engine = harness.Engine{T: d.t, Layout: s.layout, Rank: s.rank}
	for i := range s.layout.Engines {
		if s.layout.Engines[i].Rank == s.rank {
			a.KV = &s.layout.Engines[i]
		}
	}
	for _, n := range a.KV.RegionBytes {
		m, err := rdma.NewMemory("seeded", n)
		if err != nil {
			d.t.Fatal(err)
		}
		a.Memory = append(a.Memory, m)
		d.memory = append(d.memory, m)
	}
	again := func() {
		a.end()
		if !p.dead {
			d.trace("%s is gone", a.id)
			d.loop.AfterFunc(d.upTo(time.Second), func() {
				if !p.dead { // else the next process has attached it
					s.attach()
				}
			})
		}
	}
	s.engine = a
	err := p.tree.Attach(a.id, s.role, node.EngineConfig{Instance: s.instance, Rank: s.rank, Layout: s.layout, Memory: a.Memory},
		func(pid *actor.PID, err error) {
			if a.pid = pid; err != nil {
				d.fail("%s: spawn: %v", a.id, err)
			}
		},
		func(err error) {
			a.serving = err == nil
			d.trace("%s attached: %v", a.id, err)
		}, again)
	if err != nil {
		d.fail("%s: %v", a.id, err)
	}
}

// end marks an engine as gone and ends its callers.
func (a *attachment) end() {
	a.gone, a.serving = true, false
	for _, l := range a.callers {
		l.over = true
	}
}

func (a *attachment) send(m any) {
	if a.pid != nil { // nil while the engine waits to be spawned
		a.process.env.System.Root.Send(a.pid, m)
	}
}
