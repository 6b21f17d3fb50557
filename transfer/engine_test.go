package transfer

import (
	"encoding/binary"
	"fmt"
	"time"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// send opens the sender side of the room, as the prefill caller does.
func (e *engine) send(wait time.Duration) {
	if e.machine != nil {
		e.step(Open{Wait: wait, Prompt: e.prompt(wait)})
		return
	}
	if e.record != nil {
		return // the caller is answered from the record
	}
	e.beginSender(true, wait)
}

func (e *engine) beginSender(announced bool, wait time.Duration) {
	c := SenderConfig{Self: e.id, Room: e.w.room, Limits: e.w.limits, Announced: announced, Wait: wait, Own: e.w.setting.own}
	c.Landings = e.w
	if announced {
		c.Prompt = e.prompt(wait)
	}
	m, effects := NewSender(e.w.now, c)
	e.machine = m
	e.w.log("%s: begins %s", e.name, m.State())
	e.carry(effects)
	e.autoPair()
}

// prompt returns the caller's prompt. The prompt is zero unless the test sets
// setting.own or setting.prompts.
func (e *engine) prompt(limit time.Duration) Prompt {
	if !e.w.setting.own && e.w.setting.prompts == nil {
		return Prompt{}
	}
	p := Prompt{Length: e.w.setting.length, Hash: "h"}
	if other := e.w.setting.prompts[e.name]; other != nil {
		p = *other
	}
	p.Limit = limit
	return p
}

// receive opens the receiver side of the room.
func (e *engine) receive(wait time.Duration) {
	e.prefix = e.w.setting.prefix[""]
	if p, ok := e.w.setting.prefix[e.name]; ok {
		e.prefix = p
	}
	prompt := e.prompt(wait)
	m, effects, err := NewReceiver(e.w.now, ReceiverConfig{
		Self: e.id, Room: e.w.room, Limits: e.w.limits, Prefill: "p", PrefillDP: e.w.setting.dp - 1, Prefix: e.prefix, Length: e.w.setting.length,
		At: e.targetPages(), Wait: wait, NewGrantID: e.w.newGrantID,
		Own: e.w.setting.own, Hash: prompt.Hash, PortableHash: prompt.PortableHash, Limit: prompt.Limit, ValueBytes: len(ownValue(e.w)),
	})
	if err != nil {
		e.w.t.Fatal(err)
	}
	e.machine = m
	e.w.log("%s: begins %s", e.name, m.State())
	e.carry(effects)
	e.autoPair()
	for _, v := range e.early.Take(e.w.now, e.w.room) {
		e.step(v)
	}
}

// ownValue returns the Chunk.Value of engines that name their own pages.
func ownValue(w *harness) string {
	if w.setting.own {
		return "value"
	}
	return ""
}

func (e *engine) autoPair() {
	if !e.w.setting.held {
		e.pair()
	}
}

func (e *engine) pair() {
	if e.machine != nil && !e.paired {
		e.paired = true
		e.step(Paired{Pairing: e.w.pairing})
		for _, other := range e.w.engines {
			if other.dead {
				e.step(PeerLost{Engine: other.id})
			}
		}
	}
}

func (w *harness) newGrantID() rdma.GrantID {
	id := rdma.GrantID{0: byte(len(w.grants) + 1)}
	w.grants = append(w.grants, &placed{id: id})
	return id
}

// step gives an event to a machine, checks it, and carries out its effects.
func (e *engine) step(ev Event) {
	if e.machine == nil || e.dead {
		return
	}
	before := e.machine.State()
	valid := func() error { return nil }
	switch m := e.machine.(type) {
	case *Sender:
		valid, m.watch = m.valid, e.w.watch("sender")
	case *Receiver:
		valid, m.watch = m.valid, e.w.watch("receiver")
	}
	effects := e.machine.Step(e.w.now, ev)
	if after := e.machine.State(); after != before {
		e.w.log("%s: %s -> %s", e.name, before, after)
	}
	if err := valid(); err != nil {
		e.w.fail("%v", err)
	}
	e.carry(effects)
}

// watch returns an observer that records the transitions of one kind of machine.
func (w *harness) watch(kind string) func(from, to fmt.Stringer) {
	return func(from, to fmt.Stringer) { w.moved[kind+" "+from.String()+" "+to.String()] = true }
}

func (e *engine) carry(effects []Effect) {
	for _, effect := range effects {
		e.w.log("%s: %s", e.name, e.w.describe(effect))
		e.carryOne(effect)
	}
}

func (e *engine) carryOne(effect Effect) {
	w := e.w
	switch f := effect.(type) {
	case Send:
		w.transmit(e, w.engine(f.To), f.Body)
	case Post:
		w.post(e, f)
	case Quiesce:
		w.quiesce(e)
	case UnpinSources:
		e.unpinned++
		w.checkUnpin(e)
	case InstallGrant:
		w.install(e, f)
	case Revoke:
		w.revoke(e, f.Grant)
	case Fence:
		w.local = append(w.local, localEvent{do: func() { w.fenceOf(e, f) }})
	case ReadMeta:
		row := e.memory[e.kv.Meta.Offset:]
		id := messages.RoomID{Room: binary.LittleEndian.Uint64(row), Attempt: binary.LittleEndian.Uint32(row[8:])}
		w.later(e, MetaRead{Room: id})
	case Record:
		if e.record == nil {
			e.record = f.Outcome
		}
	case Finish:
		e.finishes = append(e.finishes, f)
		w.checkFinish(e, f)
	case ReleasePages:
		e.released++
		w.checkRelease(e)
	case Granted: // concerns only the caller
	case Closed:
		e.machine, e.closed = nil, true
	case Quarantine:
		w.quarant++
	case Announced, Tombstone:
	default:
		w.fail("%s: effect %T", e.name, effect)
	}
}

// take handles a room message as an engine does.
func (e *engine) take(from *engine, body any) {
	if e.machine != nil {
		e.step(Received{From: from.id, Body: body})
		return
	}
	var reply any
	switch {
	case e.record == nil && e.prefill && Opens(body):
		e.paired = false
		e.beginSender(false, 0)
		e.step(Received{From: from.id, Body: body})
		return
	case e.record == nil && !e.prefill:
		if o, ok := body.(*messages.Outcome); ok && !o.GetComplete() {
			e.record = o // for the caller that comes later
		}
		if !e.early.Keep(e.w.now, e.w.room, from.id, body) {
			reply = AnswerFor(e.w.room, nil, body)
		}
	default:
		reply = AnswerFor(e.w.room, e.record, body)
	}
	if reply != nil {
		e.w.log("%s: the engine answers %s", e.name, describeBody(reply))
		e.w.transmit(e, from, reply)
	}
}
