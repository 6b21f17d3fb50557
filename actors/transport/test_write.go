package transport

import (
	"fmt"
	"slices"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/actors"
	"kvferry/engine/ring"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transport/rdma"
)

// scratchRegistered carries an engine's scratch memory from the goroutine that has registered it.
type scratchRegistered struct {
	registration *registration
	memory       *rdma.Memory
	regions      []*messages.Region
	err          error
}

// carryTest carries out the effects that concern test writes of the direct path.
func (a *Actor) carryTest(c actor.Context, effect ring.Effect) {
	switch e := effect.(type) {
	case ring.NeedScratch:
		r := a.rings.owners[e.Engine]
		r.busy = true
		a.inBackground(func() any { return a.registerScratch(r) })
	case ring.Stamp:
		copy(a.rings.owners[e.Engine].slots.Bytes()[e.Offset:], e.Bytes)
	case ring.Read:
		a.stepRings(c, ring.SlotRead{Grant: e.Grant, Bytes: slices.Clone(a.rings.owners[e.Engine].slots.Bytes()[e.Offset:][:e.Bytes])})
	case ring.Tested:
		pair := []zap.Field{zap.Stringer("from", e.From), zap.Stringer("to", e.To)}
		if e.To == (messages.Engine{}) {
			pair = pair[:1]
		}
		if e.Intact {
			a.env.Log.Debug("a probe of the direct path has arrived intact", pair...)
			return
		}
		why := e.Why + "; it is not tried again"
		if e.Pause > 0 {
			why = fmt.Sprintf("%s; it is tried again after %v", e.Why, e.Pause)
		}
		a.env.Log.Warn(wayOf(e)+" has failed", append(pair, zap.String("why", why))...)
		a.toRegistry(c, &pairing.PathTested{From: e.From, To: e.To, Failure: why, Code: e.Code, Outbox: e.Outbox, Host: e.Host})
	case ring.Retest:
		a.toRegistry(c, &pairing.PathTested{From: e.From, To: e.To, Outbox: e.Outbox, Host: e.Host})
	default:
		panic(fmt.Sprintf("transport: unknown effect %T of the rings", effect))
	}
}

// wayOf names what has failed.
func wayOf(e ring.Tested) string {
	switch {
	case e.Host:
		return "the outbox in host memory"
	case e.Outbox:
		return "the path from GPU to GPU"
	}
	return "the direct path"
}

func (a *Actor) toRegistry(c actor.Context, m any) {
	c.Send(actors.PID(a.env.System.Address(), a.env.Names.Registry()), m)
}

// registerScratch runs in a background goroutine.
func (a *Actor) registerScratch(r *registration) *scratchRegistered {
	memory, err := rdma.NewMemory("probes", ring.ScratchBytes)
	if err != nil {
		return &scratchRegistered{registration: r, err: err}
	}
	regions, err := a.register([]*rdma.Memory{memory}, a.providers...)
	return &scratchRegistered{r, memory, regions, err}
}

func (a *Actor) onScratchRegistered(c actor.Context, m *scratchRegistered) {
	r := m.registration
	r.busy, r.slots, r.scratch = false, m.memory, m.regions
	switch {
	case r.ending != nil:
		a.endIfDone(r.ending)
	case m.err != nil:
		a.stepRings(c, ring.Scratch{Engine: r.engine, Err: m.err})
	default:
		a.stepRings(c, ring.Scratch{Engine: r.engine, Region: m.regions[0]})
	}
}

// freeScratch runs in a background goroutine, once nothing can touch the engine's memory.
func (a *Actor) freeScratch(r *registration) {
	if r.ring == nil && r.slots != nil {
		a.deregister(r.scratch)
		_ = r.slots.Close() // cannot fail: the memory is mapped
	}
}
