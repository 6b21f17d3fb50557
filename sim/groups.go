package sim

import (
	"math/rand/v2"
	"slices"

	"kvferry/kv"
)

// groupsMost is one more than the highest number of a cache group.
const groupsMost = 5

// grouping says how the engines of one side divide their components into cache groups. The zero value has only group 0.
type grouping struct {
	k, latent, index, near, state uint32 // the group of each component

	doubled [groupsMost]bool // the group's pages have twice the usual tokens
	shared  [groupsMost]bool // the group lies in one memory with the others that say so, as in vLLM
}

func drawGrouping(rng *rand.Rand) (g grouping) {
	if rng.IntN(5) == 0 {
		return g
	}
	paged := func() uint32 { return pick[uint32](rng, 0, 1, 1, 2, 2) }
	g = grouping{k: paged(), latent: paged(), index: paged(), near: pick[uint32](rng, 0, 3, 3), state: pick[uint32](rng, 0, 4, 4)}
	for group := 1; group < groupsMost; group++ {
		g.doubled[group], g.shared[group] = rng.IntN(3) == 0, rng.IntN(3) > 0
	}
	return g
}

func (g *grouping) of(component string) uint32 {
	return map[string]uint32{"k": g.k, "latent": g.latent, "index": g.index, "near": g.near, "state": g.state}[component]
}

// together reports whether two groups lie in one memory.
func (g *grouping) together(a, b uint32) bool { return a > 0 && a == b || g.shared[a] && g.shared[b] }

// apply returns the instance of a deployment with its components in groups.
func (g *grouping) apply(c kv.Deployment, pages uint32) *kv.Instance {
	for i := range c.Model.Components {
		c.Model.Components[i].Group = g.of(c.Model.Components[i].Name)
	}
	layout := mustInstance(c, pages)
	c.PageTokens *= 2
	doubled := mustInstance(c, pages)
	for n := range layout.Engines {
		e := &layout.Engines[n]
		for i, s := range e.Shards {
			if g.doubled[g.of(s.Component)] {
				e.Shards[i] = doubled.Engines[n].Shards[i]
			}
		}
		g.place(e)
	}
	return layout
}

// place moves the groups of an engine behind its other tensors. A page of a memory holds all tensors of a group,
// side by side. A memory has as many pages as its groups had together.
func (g *grouping) place(e *kv.Engine) {
	placed := [groupsMost]bool{0: true}
	for first := range uint32(groupsMost) {
		var shards []*kv.Shard
		var used [groupsMost]uint64 // bytes of a page
		var pages uint32
		for i := range e.Shards {
			s := &e.Shards[i]
			group := g.of(s.Component)
			if placed[group] || !g.together(first, group) {
				continue
			}
			if used[group] == 0 {
				pages += s.Layers[0].Pages
			}
			shards, s.Layers = append(shards, s), slices.Clone(s.Layers)
			for l := range s.Layers {
				s.Layers[l].Offset = e.RegionBytes[0] + used[group]
				used[group] += s.PageStride
			}
		}
		stride := slices.Max(used[:])
		for _, s := range shards {
			s.PageStride, placed[g.of(s.Component)] = stride, true
			for l := range s.Layers {
				s.Layers[l].Pages = pages
			}
		}
		e.RegionBytes = []uint64{e.RegionBytes[0] + stride*uint64(pages)}
	}
}

// spaces returns for each pool the index of the first pool that has the same pages.
func (g *grouping) spaces(pools []kv.Pool) (spaces []int) {
	for _, pool := range pools {
		spaces = append(spaces, slices.IndexFunc(pools, func(other kv.Pool) bool { return other == pool || g.together(pool.Group, other.Group) }))
	}
	return spaces
}
