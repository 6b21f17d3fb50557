package sim

import (
	"fmt"
	"math/rand/v2"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
)

// The names of the instances.
const (
	prefillName      = "p"
	otherPrefillName = "s" // a second prefill instance, of one rank
	decodeName       = "d"
	secondName       = "e" // a second decode instance
	unfitName        = "x" // a decode instance with another model

	// With both roles, each server is attached twice: the servers of p also decode, and those of d also prefill.
	backPrefillName = "q" // in the memory of d
	backDecodeName  = "r" // in the memory of p
)

// twins gives the other instance in the same memory, if servers have both roles.
var twins = map[string]string{prefillName: backDecodeName, backDecodeName: prefillName, decodeName: backPrefillName, backPrefillName: decodeName}

const (
	prefillPageTokens = 4
	decodePageTokens  = 2
	tokensMost        = 12       // per request
	slots             = 12       // state slots and metadata rows per engine
	valueBytes        = 8        // size of the value that a naming engine sends with a room's last chunk
	servicePort       = ":30000" // requests may name an instance by its name and this port
	aliasPort         = ":80"    // reaches an instance too, but no instance announces it
)

// place is one rank of an instance. At most one engine is attached there at a time.
type place struct {
	instance string
	rank     kv.Rank
}

// replica is one DP group of an instance.
type replica struct {
	instance string
	dp       int
}

func placeOf(e messages.Engine) place { return place{e.Instance, e.Rank} }
func (p place) prefill() bool {
	return p.instance == prefillName || p.instance == otherPrefillName || p.instance == backPrefillName
}
func (p place) replica() replica { return replica{p.instance, p.rank.DP} }
func (p place) String() string   { return p.instance + "/" + p.rank.String() }

func (p place) role() messages.Role {
	if p.prefill() {
		return messages.Role_ROLE_PREFILL
	}
	return messages.Role_ROLE_DECODE
}

// shape is the parallelism of an instance and the size of each rank's pool.
type shape struct{ tp, pp, dp, pages int }

// deployment describes the instances of a run.
type deployment struct {
	prefill, decode   shape
	prefills, decodes []string  // names of the instances
	replicas          []replica // of the decode instances that are compatible with prefill
	naming            bool      // servers allocate pages and name them in calls; otherwise engines are pooled
	hashes, state     bool      // requests carry hashes; the model has state
	requiresHashes    bool      // see engine.Naming.Hashes
	layouts           map[layoutKey]*kv.Instance

	prefillGroups, decodeGroups grouping
	bothRoles                   bool // requests also go from the servers of d to those of p
	expects                     bool // decode expects the requests in its queue, and prefill may give them a lease
	openRow, chunked            bool // of the components index and near
}

type layoutKey struct {
	instance string
	larger   bool
}

func drawDeployment(rng *rand.Rand, naming bool) deployment {
	drawShape := func(pages int) shape {
		s := pick(rng, [][2]int{{1, 1}, {1, 1}, {1, 1}, {1, 1}, {1, 1}, {2, 1}, {2, 1}, {2, 1}, {1, 2}, {1, 2}, {2, 2}}...)
		return shape{tp: s[0], pp: s[1], dp: 1, pages: pages}
	}
	d := deployment{
		prefill: drawShape(4 + rng.IntN(6)), decode: drawShape(6 + rng.IntN(12)),
		prefills: []string{prefillName}, decodes: []string{decodeName}, replicas: []replica{{decodeName, 0}},
		naming: naming, hashes: naming && rng.IntN(4) > 0, state: !naming || rng.IntN(2) == 0, layouts: map[layoutKey]*kv.Instance{},
	}
	if d.prefill.tp*d.prefill.pp <= 2 && (naming && rng.IntN(3) == 0 || rng.IntN(20) == 0) {
		d.prefill.dp = 2
	}
	switch n := rng.IntN(40); {
	case d.decode.tp*d.decode.pp > 2: // a second replica could exceed hostsMost
	case n < 2:
		d.decode.dp, d.replicas = 2, append(d.replicas, replica{decodeName, 1})
	case n < 4:
		d.decodes, d.replicas = append(d.decodes, secondName), append(d.replicas, replica{secondName, 0})
	case n < 5:
		d.decodes = append(d.decodes, unfitName)
	}
	return d
}

// extend adds what engines such as vLLM need: cache groups, both roles, and expectations.
func (d *deployment) extend(rng *rand.Rand) {
	d.prefillGroups, d.decodeGroups, d.expects = drawGrouping(rng), drawGrouping(rng), rng.IntN(4) > 0
	switch n := rng.IntN(4); {
	case len(d.decodes) > 1 || d.decode.dp > 1:
	case n < 2:
		d.bothRoles = true
	case n < 3 && d.decode.tp*d.decode.pp <= 2: // expectations matter most with several replicas
		d.decodes, d.replicas = append(d.decodes, secondName), append(d.replicas, replica{secondName, 0})
	}
	if rng.IntN(4) == 0 { // the model sends an incomplete last row, keeps a chunk instead of a sliding window, or both
		n := rng.IntN(3)
		d.openRow, d.chunked = n != 0, n != 1
	}
}

// groups returns the cache groups of an instance.
func (d *deployment) groups(instance string) *grouping {
	if instance == prefillName || instance == otherPrefillName || instance == backDecodeName {
		return &d.prefillGroups
	}
	return &d.decodeGroups
}

// model returns a small model with split heads, a replicated head and rows of several tokens.
// Depending on the deployment it also has state and a sliding window.
func (d *deployment) model() kv.Model {
	m := kv.Model{ID: "m", Components: []kv.Component{
		{Name: "k", Kind: kv.Paged, Layers: []int{0, 1}, Heads: 2, HeadBytes: 2, DType: kv.UINT8},
		{Name: "latent", Kind: kv.Paged, Layers: []int{0, 1}, Heads: 1, HeadBytes: 3, DType: kv.UINT8},
		{Name: "index", Kind: kv.Paged, Layers: []int{1}, Heads: 1, HeadBytes: 2, RowTokens: 2, OpenRow: d.openRow, DType: kv.UINT8},
	}}
	if d.state {
		m.Components = append(m.Components, kv.Component{Name: "state", Kind: kv.Slot, Layers: []int{0}, Heads: 2, HeadBytes: 2, DType: kv.UINT8})
	}
	if d.naming {
		m.Components = append(m.Components, kv.Component{Name: "near", Kind: kv.Paged, Layers: []int{0, 1}, Heads: 2, HeadBytes: 1, Window: 5, Chunked: d.chunked, DType: kv.UINT8})
		m.Facts = engine.Facts(nil, valueBytes, d.requiresHashes)
	}
	return m
}

// layout returns the memory layout of an instance. If larger is set, its pools have one more page.
func (d *deployment) layout(instance string, larger bool) *kv.Instance {
	key := layoutKey{instance, larger}
	if d.layouts[key] != nil {
		return d.layouts[key]
	}
	s, c := d.decode, kv.Deployment{Model: d.model(), PageTokens: decodePageTokens, Layout: kv.HND, Slots: slots}
	switch instance {
	case prefillName, backDecodeName:
		s, c.PageTokens, c.Layout = d.prefill, prefillPageTokens, kv.NHD
	case otherPrefillName:
		s, c.PageTokens = shape{tp: 1, pp: 1, dp: 1, pages: d.prefill.pages}, prefillPageTokens
	case unfitName:
		c.Model.Components[0].HeadBytes++
	}
	c.TP, c.PP, c.DP = s.tp, s.pp, s.dp
	if !d.naming {
		c.MetaRows, c.MetaRowBytes = slots, engine.MetaHeader
	}
	if larger {
		s.pages++
	}
	if g := d.groups(instance); *g != (grouping{}) {
		d.layouts[key] = g.apply(c, uint32(s.pages))
	} else {
		d.layouts[key] = mustInstance(c, uint32(s.pages))
	}
	return d.layouts[key]
}

func mustInstance(c kv.Deployment, pages uint32) *kv.Instance {
	layout, reasons := c.Instance(pages)
	if len(reasons) > 0 {
		panic(fmt.Sprint(reasons))
	}
	return layout
}
