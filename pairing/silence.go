package pairing

import (
	"slices"

	"kvferry/messages"
)

// A silent engine keeps its position and its pairs, because its node still serves what needs nothing from its process.
// Catalogs list the silent engines, and each node tells its own engines.

// onEngineSilent publishes whether a local engine is silent.
func (d *Directory) onEngineSilent(ev EngineSilent) {
	i := slices.IndexFunc(d.local, func(c *claim) bool { return c.Engine == ev.Engine })
	if i >= 0 && d.local[i].silent != ev.Silent {
		d.local[i].silent, d.resilenced = ev.Silent, true
		d.changed()
	}
}

// silentParts returns the catalog parts that list the silent local engines.
func (d *Directory) silentParts() (parts []*messages.Catalog) {
	var all []*messages.EngineRef
	for _, c := range d.local {
		if c.silent {
			all = append(all, c.wire.GetEngine())
		}
	}
	for some := range slices.Chunk(all, d.refsPerPart()) {
		parts = append(parts, &messages.Catalog{Silent: some})
	}
	return parts
}

// noteSilent marks the engines that a node's catalog lists as silent, and no others.
func (d *Directory) noteSilent(n *remoteNode, parts []*messages.Catalog) {
	listed := map[messages.Engine]bool{}
	for _, part := range parts {
		for _, e := range part.GetSilent() {
			listed[e.Engine()] = true
		}
	}
	for _, c := range n.claims {
		if c.silent != listed[c.Engine] {
			c.silent, d.resilenced = !c.silent, true
		}
	}
}

// emitSilent emits SilentEngines if the step may have changed them.
func (d *Directory) emitSilent() {
	if !d.resilenced {
		return
	}
	var e SilentEngines
	for _, s := range d.ordered {
		if s.holder != nil && s.holder.silent {
			e.Engines = append(e.Engines, s.holder.Engine)
		}
	}
	d.resilenced, d.anySilent = false, len(e.Engines) > 0
	d.emit(e)
}
