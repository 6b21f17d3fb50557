package pairing

import (
	"slices"

	"kvferry/kv"
	"kvferry/messages"
)

// FitTraits drops the groups of traits for which a node would refuse a description, and returns their names.
// An engine serves without them.
func FitTraits(w *messages.EngineDescription) (dropped []string) {
	all := w.Traits
	w.Traits = nil
	for len(all) > 0 {
		name, before := all[0].GetGroup(), len(w.Traits)
		for _, t := range all {
			if t.GetGroup() == name {
				w.Traits = append(w.Traits, t)
			}
		}
		all = slices.DeleteFunc(all, func(t *messages.Trait) bool { return t.GetGroup() == name })
		var p parser
		p.traits(w.Traits)
		if p.err != nil || partSize(w) > partBytesMost-partHeader {
			w.Traits, dropped = w.Traits[:before], append(dropped, name)
		}
	}
	return dropped
}

func (p *parser) traits(w []*messages.Trait) (all []kv.Trait) {
	if !p.within("traits", uint64(len(w)), 0, maxTraits) {
		return nil
	}
	for _, t := range w {
		all = append(all, kv.Trait{
			Group: p.name("traits.group", t.GetGroup(), 1), Name: p.name("traits.name", t.GetName(), 1),
			Given: p.name("traits.given", t.GetGiven(), 0), Used: p.name("traits.used", t.GetUsed(), 0),
		})
	}
	return all
}
