package ring

import (
	"fmt"
	"maps"
	"slices"

	"kvferry/internal/paths"
	"kvferry/messages"
)

// WaitsFor describes what the rooms of an engine need from a ring, as the object of "waits for". It omits rooms
// that wait for something else.
func (m *Machine) WaitsFor(e messages.Engine) map[messages.RoomID]string {
	waits := map[messages.RoomID]string{}
	for _, flows := range m.flows { // each room has one tag, so the order does not matter
		if p := slowest(flows...); p != nil && p.flow.From == e {
			if text := m.waitOf(p); text != "" {
				waits[p.flow.Room] = text
			}
		}
	}
	for _, in := range m.inlets {
		switch g := in.grant; {
		case g.To != e || in.ended:
		case in.ordered:
			waits[g.Room] = toCopy(e, "out of")
		case waits[g.Room] == "" && !slices.ContainsFunc(g.inlets, func(in *inlet) bool { return in.slot.holds }):
			waits[g.Room] = m.slotWait(in.ring)
		}
	}
	return waits
}

// blocking orders the states of parts. A part in a later state may keep those in an earlier one from going on.
var blocking = map[partState]int{asking: 1, telling: 2, queued: 3, twinning: 3, gathering: 4, pausing: 5, moving: 6}

// slowest returns the part that best explains why some flows wait, or nil if they have none.
func slowest(flows ...*flow) (worst *part) {
	for _, f := range flows {
		for _, p := range f.parts {
			if worst == nil || blocking[p.state] > blocking[worst.state] {
				worst = p
			}
		}
	}
	return worst
}

func (p *part) atProvider() bool { return p != nil && (p.state == moving || p.state == pausing) }

// waitOf describes what a part waits for. It returns "" if that is the provider, or is not known.
func (m *Machine) waitOf(p *part) string {
	switch p.state {
	case asking:
		return p.wait
	case queued:
		return m.slotWait(p.ring)
	case twinning:
		return "a slot of the outbox of " + p.flow.From.Short()
	case gathering:
		return toCopy(p.flow.From, "into")
	case telling:
		return toCopy(p.flow.To, "out of")
	}
	return ""
}

func toCopy(e messages.Engine, direction string) string {
	return fmt.Sprintf("%s to copy %s its ring", e.Short(), direction)
}

// slotWait names the server that holds the most slots of a ring. If all of those wait for the ring's own engine,
// it says so, because that server is then not at fault.
func (m *Machine) slotWait(s *slots) string {
	text, holder := "a slot of the ring of "+s.engine.Short(), ""
	for _, name := range slices.Sorted(maps.Keys(s.servers)) {
		if s.servers[name] > s.servers[holder] {
			holder = name
		}
	}
	if holder == "" {
		return text
	}
	text += fmt.Sprintf("; %s holds %d of %d", holder, s.servers[holder], s.count)
	ordered := 0
	for _, o := range m.orders {
		if o.engine == s.engine && o.outbox == 0 && s.holders[o.offset/s.bytes] == holder {
			ordered++
		}
	}
	if ordered == s.servers[holder] {
		text += ", which wait for " + s.engine.Short() + " to copy"
	}
	return text
}

// explainWait tells a sender why its part has no slot.
func (m *Machine) explainWait(in *inlet) {
	r := in.link.message(in.grant.Grant, in.part)
	filling := slices.ContainsFunc(m.inlets, func(other *inlet) bool {
		return other.ring == in.ring && other.slot.holds && !other.ordered && !other.ended
	})
	r.Body = &messages.Ring_Wait{Wait: &messages.RingWait{Text: m.slotWait(in.ring), Filling: filling}}
	m.emit(Send{in.link.node, r})
}

// stall returns the error for a lane that has landed nothing for the time Patience.
func (m *Machine) stall(l *lane) error {
	late := l.to
	switch p := slowest(l.flows...); {
	case p == nil:
	case p.state == gathering:
		late = l.from
	case p.state == queued, p.state == twinning, p.state == asking && p.wait != "":
		return paths.Stall(fmt.Sprintf("engine %s has waited %v for %s: a server may be stopped or busy", l.from, m.limits.Patience, m.waitOf(p)))
	}
	return paths.Stall(fmt.Sprintf("engine %s has copied nothing of its cache for %v: its process may be stopped or busy", late, m.limits.Patience))
}
