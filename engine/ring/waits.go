package ring

import (
	"fmt"
	"maps"
	"slices"

	"kvferry/messages"
)

// WaitsFor describes what the rooms of an engine need from a ring, as the object of "waits for". It omits rooms
// that wait for something else.
func (m *Machine) WaitsFor(e messages.Engine) map[messages.RoomID]string {
	waits := map[messages.RoomID]string{}
	for _, flows := range m.sender.flows { // each room has one tag, so the order does not matter
		if p := slowest(flows...); p != nil && p.flow.From == e {
			if text := m.sender.waitOf(p); text != "" {
				waits[p.flow.Room] = text
			}
		}
	}
	for _, in := range m.receiver.inlets {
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

func toCopy(e messages.Engine, direction string) string {
	return fmt.Sprintf("%s to copy %s its ring", e.Short(), direction)
}

func toMap(e, owner messages.Engine) string {
	return e.Short() + " to map the outbox of " + owner.Short()
}

// slotWait names the server that holds the most slots of a ring. If all of those wait for the ring's own engine,
// it says so, because that server is then not at fault.
func (c *core) slotWait(s *slots) string {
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
	for _, o := range c.orders {
		if o.engine == s.engine && o.outbox == 0 && s.holders[o.offset/s.bytes] == holder {
			ordered++
		}
	}
	if ordered == s.servers[holder] {
		text += ", which wait for " + s.engine.Short() + " to copy"
	}
	return text
}
