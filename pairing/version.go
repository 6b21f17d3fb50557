package pairing

import (
	"cmp"
	"fmt"
	"slices"

	"kvferry/kv"
	"kvferry/messages"
)

// cachesVersion is the first protocol version whose nodes can transfer the caches that needsVersion names.
const cachesVersion = 3

// positionsVersion is the first protocol version whose nodes can elect writers by position.
const positionsVersion = 5

// versionFact is in the protobuf form of every description that needs cachesVersion. An older node
// ignores the fields that it does not know, but it compares facts. So it refuses the pair, and its reason
// quotes this text. Parse removes the fact.
var versionFact = kv.Fact{Name: "kvferry", Value: "a cache that this node is too old for (upgrade every node of the pair)"}

// needsVersion reports whether only nodes with cachesVersion can transfer the engine's cache.
func (d *Described) needsVersion() bool {
	return slices.ContainsFunc(d.Model.Components, func(c kv.Component) bool { return c.Group > 0 || c.Chunked || c.Unsplit || laterDType(c.DType) }) ||
		slices.ContainsFunc(d.Regions, func(r *messages.Region) bool { return r.GetSlotBytes() > 0 })
}

// laterDType reports whether nodes before cachesVersion lack an element type.
func laterDType(t kv.DType) bool { return t > kv.UINT8 }

// markVersion adds to a description what its node speaks and what its cache needs.
func (d *Described) markVersion(w *messages.EngineDescription) {
	if !d.OldNode {
		w.Protocol = messages.ProtocolVersion
	}
	if d.needsVersion() {
		w.Model.Facts = append(w.Model.Facts, &messages.Fact{Name: versionFact.Name, Value: versionFact.Value})
		slices.SortStableFunc(w.Model.Facts, func(a, b *messages.Fact) int { return cmp.Compare(a.Name, b.Name) })
	}
}

// readVersion is the reverse of markVersion. d.Model must be set.
func (d *Described) readVersion(w *messages.EngineDescription) {
	d.OldNode = w.GetProtocol() < cachesVersion
	d.Model.Facts = slices.DeleteFunc(d.Model.Facts, func(f kv.Fact) bool { return f == versionFact })
	if len(d.Model.Facts) == 0 {
		d.Model.Facts = nil
	}
}

// match returns the Fit of two complete rosters; see rule R9.
func match(prefill, decode *roster) *kv.Fit {
	fit := kv.Match(prefill.kv, decode.kv)
	if prefill.speaks(positionsVersion) && decode.speaks(positionsVersion) {
		return fit.ByPosition()
	}
	return fit
}

// speaks reports whether every engine's description names the given protocol version, or a later one.
func (r *roster) speaks(version uint32) bool {
	return !slices.ContainsFunc(r.claims, func(c *claim) bool { return c.wire.GetProtocol() < version })
}

// tooOld returns a reason if the cache of one engine needs cachesVersion, and the node of another lacks it.
func tooOld(prefill, decode *roster) []*messages.Reason {
	for _, needy := range []*roster{prefill, decode} {
		for _, r := range []*roster{prefill, decode} {
			if i := slices.IndexFunc(r.claims, func(c *claim) bool { return c.OldNode }); i >= 0 && needy.claims[0].needsVersion() {
				return r.reasons([]gap{{"version", r.claims[i].node.Name, fmt.Sprintf(
					"node %s is too old for the cache of instance %s, which needs protocol version %d: upgrade that node",
					r.claims[i].node.Name, needy.instance, cachesVersion)}})
			}
		}
	}
	return nil
}
