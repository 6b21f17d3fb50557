package pairing

import (
	"slices"
	"time"

	"kvferry/messages"
)

// ending is the fate of a local engine, which catalogs carry from the given version on.
type ending struct {
	wire    *messages.Ending
	version uint64
	at      time.Time
}

// onEnding publishes the fate of a local engine.
func (d *Directory) onEnding(ev Ending) {
	i := slices.IndexFunc(d.local, func(c *claim) bool { return c.Engine == ev.Engine })
	if i < 0 || d.local[i].fate >= fateOf(ev.Lost) {
		return
	}
	d.local[i].fate = fateOf(ev.Lost)
	d.endings = slices.DeleteFunc(d.endings, func(e ending) bool {
		return d.now.Sub(e.at) >= LossShown || e.wire.GetEngine().Engine() == ev.Engine
	})
	d.endings = append(d.endings, ending{&messages.Ending{Engine: d.local[i].wire.GetEngine(), Lost: ev.Lost}, d.version + 1, d.now})
	d.endings = d.endings[max(0, len(d.endings)-endingsMost):]
	d.changed()
}

func fateOf(lost bool) fate {
	if lost {
		return processDied
	}
	return planned
}

// endingsFor returns the catalog parts that carry the endings which a node has not acknowledged. Their number
// depends only on the catalog's version, so that the parts of a resend fit those of the first attempt.
func (d *Directory) endingsFor(n *remoteNode) (parts []*messages.Catalog) {
	for some := range slices.Chunk(d.endings, d.refsPerPart()) {
		part := &messages.Catalog{}
		for _, e := range some {
			if e.version > n.catalog.acked {
				part.Endings = append(part.Endings, e.wire)
			}
		}
		parts = append(parts, part)
	}
	return parts
}

// noteEndings gives a node's engines the fates that its catalog lists.
func (n *remoteNode) noteEndings(parts []*messages.Catalog) {
	for _, part := range parts {
		for _, e := range part.GetEndings() {
			if i := slices.IndexFunc(n.claims, func(c *claim) bool { return c.Engine == e.GetEngine().Engine() }); i >= 0 {
				n.claims[i].fate = max(n.claims[i].fate, fateOf(e.GetLost()))
			}
		}
	}
}
