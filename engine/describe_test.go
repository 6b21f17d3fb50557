package engine

import (
	"fmt"
	"strings"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transfer"
)

func describeEvent(ev transfer.Event) string {
	switch ev := ev.(type) {
	case transfer.Abort:
		return "abort: " + ev.Cause.GetText()
	case unlessVoted:
		return "abort unless it has voted"
	case transfer.Open:
		return fmt.Sprintf("its caller, which has waited %v of %v", ev.Waited, ev.Wait)
	case transfer.Received:
		return fmt.Sprintf("%T", ev.Body)
	case transfer.Succeed:
		return fmt.Sprintf("the cleanup, with Quiet for %d receivers", len(ev.Granted))
	case transfer.Chunk:
		text := fmt.Sprintf("tokens %d to %d, value %q, pages%s", ev.From, ev.To, ev.Value, describePages(ev.Source.Tables))
		if ev.Layers > 0 {
			text += fmt.Sprintf(", layers below %d", ev.Layers)
		}
		if ev.Last {
			text += ", last"
		}
		return text
	}
	return fmt.Sprintf("%T", ev)
}

func (p *player) describe(e Effect) {
	switch e := e.(type) {
	case Tell:
		p.logf("tell %s", describeWord(e.Notice))
	case Callback:
		e()
	case StartRoom:
		p.describeStart(e.Room)
		p.describe(&Deliver{Room: e.Room.ID, Events: e.Room.first})
	case *Deliver:
		for _, ev := range e.Events {
			if _, paired := ev.(transfer.Paired); !paired {
				p.logf("give room %d %s", e.Room.Room, describeEvent(ev))
			}
		}
	case *ToPeer:
		p.logf("%s", describeMessage(e.Body.(*messages.Room)))
	case *Drop:
		p.describeDrop(e.Room, e.Cause, p.drops.Step(p.now, e))
	case Quiesce:
		p.logf("quiesce room %d", e.Room.Room)
	case Revoke:
		p.logf("revoke a grant of room %d", e.Room.Room)
	case *UseLink:
		p.logf("use the link to %s", e.Node.Name)
	case *FenceLink:
		p.logf("fence: %s", e.Reason)
	case StampMeta, ClearMeta, StopRoom:
	default:
		p.logf("%T %v", e, e)
	}
}

func (p *player) describeDrop(id messages.RoomID, cause *messages.Cause, sent []*ToPeer) {
	var names []string
	for _, m := range sent {
		names = append(names, m.Body.(*messages.Room).GetTo().Engine().String())
	}
	p.logf("drop room %d at [%s]: %s", id.Room, strings.Join(names, ", "), cause.GetText())
}

func (p *player) describeStart(room *Room) {
	r, n := p.m.Rooms[room.ID], room.ID.Room
	q := r.request
	switch {
	case r.cleanup:
		p.logf("begin to clean up room %d", n)
		return
	case q == nil:
		p.logf("begin room %d without a caller", n)
		return
	case p.m.prefill:
		p.logf("begin to send room %d: %d tokens, hash %q, limit %v", n, q.prompt.Length, q.prompt.Hash, q.prompt.Limit)
	default:
		p.logf("begin to receive room %d from %s dp %d: tokens %d to %d, slot %d, pages%s", n, q.from.Instance, q.from.DP, q.prefix, q.prompt.Length, q.at.Slot, describePages(q.at.Tables))
	}
	if machine, _, _ := room.begin(); p.now.After(q.since) {
		p.logf("room %d expires %s", n, p.until(machine.Deadline()))
	}
}

func describeMessage(m *messages.Room) string {
	to, n := m.GetTo().Engine(), m.GetRoom()
	switch b := m.Unwrap().(type) {
	case *messages.Inquire:
		if b.GetStepAgeNs() > 0 {
			return fmt.Sprintf("tell %s that room %d is %s, %d ms after a step", to, n, b.GetExpected(), b.GetStepAgeNs()/1e6)
		}
		if b.GetExpected() != messages.Inquire_NONE {
			return fmt.Sprintf("tell %s that room %d is %s", to, n, b.GetExpected())
		}
		return strings.TrimSuffix(fmt.Sprintf("ask %s for room %d: %s", to, n, b.GetQueue()), ": MOVING")
	case *messages.Inquired:
		if b.GetUnclaimed() {
			return fmt.Sprintf("answer %s on room %d: unclaimed", to, n)
		}
		if b.GetTurn() > 0 {
			return fmt.Sprintf("answer %s on room %d: known %t, turn %d", to, n, b.GetKnown(), b.GetTurn())
		}
		return fmt.Sprintf("answer %s on room %d: known %t, waiting %t, crowded %t, failed %q", to, n, b.GetKnown(), b.GetWaiting(), b.GetCrowded(), b.GetFailed().GetText())
	case *messages.GrantAck:
		return fmt.Sprintf("refuse the grant of %s for room %d: %s", to, n, b.GetRefused().GetText())
	case *messages.Offered:
		return fmt.Sprintf("offer room %d to %s", n, to.Instance)
	}
	return fmt.Sprintf("send %T of room %d to %s", m.Unwrap(), n, to)
}

func describeWord(w Notice) string {
	switch w := w.(type) {
	case Granted:
		return fmt.Sprintf("%d: granted", w.Handle)
	case Complete:
		return fmt.Sprintf("%d: complete, %d bytes, value %q", w.Handle, w.Bytes, w.Value)
	case Failed:
		return fmt.Sprintf("%d: failed: %s", w.Handle, w.Cause.GetText())
	case Quiet:
		return fmt.Sprintf("%d: quiet", w.Handle)
	case Broken:
		return "broken: " + w.Why
	case Begun:
		return fmt.Sprintf("%d: begun", w.Handle)
	case Offered:
		return fmt.Sprintf("offered room %d by %s: %d tokens, hash %q", w.Room, w.By.Instance, w.Length, w.Hash)
	case Pair:
		return fmt.Sprintf("%s and %s: ready %t %v", w.Prefill, w.Decode, w.Ready, reasons(w.Reasons))
	}
	return fmt.Sprintf("%T", w)
}

func reasons(all []*messages.Reason) (out []string) {
	for _, r := range all {
		out = append(out, r.GetField()+": "+r.GetText())
	}
	return out
}

func describePages(tables []kv.PoolTable) string {
	text := ""
	for _, t := range tables {
		text += fmt.Sprintf(" %v from token %d", t.Pages, t.First)
		if t.Window > 0 {
			text += fmt.Sprintf(" of window %d", t.Window)
		}
	}
	return text
}
