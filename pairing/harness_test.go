package pairing

import (
	"container/heap"
	"fmt"
	"slices"
	"strings"
	"time"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// harness runs several nodes, each with a Directory and its Links. Its network can lose,
// duplicate, delay and hold envelopes, and its fences take time. It checks the invariants
// continuously and stores the first violation in bad.
type harness struct {
	now   time.Time
	queue eventQueue
	seq   int
	order []string // names, in the order of their first start
	nodes map[string]*node
	addrs map[string]*node // the node currently at each address

	cut    map[[2]string]bool // from a to b, by name
	hold   map[[2]string]bool
	held   []flight
	chance func(n int) int // returns a number below n; nil disables random faults
	loss   int             // percentage of envelopes
	twice  int
	jitter int // milliseconds

	trace    map[string]bool // "link", "wire", "directory"
	log      strings.Builder
	bad      string
	mended   bool              // the provider "broken" works
	mute     bool              // a node is not notified when its peer ends a session
	noProbes bool              // ProbeNode gets no answer
	liar     string            // the node whose messages are not checked
	seen     map[string]bool   // transitions, recorded if not nil
	cluster  map[string]string // cluster label by node name; default "test"
	version  map[string][2]uint32
	offers   map[string][]string // providers by node name; default mem
}

type event struct {
	at  time.Time
	seq int
	do  func()
}

type eventQueue []event

func (q eventQueue) Len() int { return len(q) }
func (q eventQueue) Less(i, j int) bool {
	return q[i].at.Before(q[j].at) || q[i].at.Equal(q[j].at) && q[i].seq < q[j].seq
}
func (q eventQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *eventQueue) Push(x any)   { *q = append(*q, x.(event)) }
func (q *eventQueue) Pop() any     { e := (*q)[len(*q)-1]; *q = (*q)[:len(*q)-1]; return e }

type flight struct {
	from, to string // names
	address  string
	e        *messages.Envelope
}

// node is one incarnation of a node.
type node struct {
	w       *harness
	id      messages.Node
	address string
	dead    bool
	dir     *Directory
	links   map[messages.Node]*Link
	// Per-peer state that outlives a Link, as in the Link's parent actor.
	peerAddress map[messages.Node]string
	numbers     map[messages.Node]uint64
	nonces      uint64
	armed       map[any]time.Time

	sessions   map[messages.Node]*session
	opened     map[messages.Node][]rdma.Generation // every generation ever opened
	slowFence  time.Duration
	heldFences bool
	waiting    []func()

	said, heard map[messages.Node]uint64
	used        map[messages.Node][]messages.Engine
	up          map[messages.Node]rdma.Generation
	pairs       map[string]*messages.Pairing
	ready       map[string]bool
	attached    map[place]messages.Engine
	wanted      map[place]*messages.EngineDescription // attached again when refused; nil in scenarios
}

// session is a provider's state for one peer.
type session struct {
	gen       rdma.Generation
	provider  string
	dial      bool
	connected bool
	fencing   bool
}

var epoch = time.Unix(0, 0)

func newHarness() *harness {
	return &harness{
		now: epoch, nodes: map[string]*node{}, addrs: map[string]*node{}, cut: map[[2]string]bool{},
		hold: map[[2]string]bool{}, trace: map[string]bool{}, cluster: map[string]string{},
		version: map[string][2]uint32{}, offers: map[string][]string{},
	}
}

func (w *harness) violate(format string, a ...any) {
	if w.bad == "" {
		w.bad = fmt.Sprintf("%v: ", w.now.Sub(epoch)) + fmt.Sprintf(format, a...)
		fmt.Fprintf(&w.log, "VIOLATION %s\n", w.bad)
	}
}

func (w *harness) say(kind string, n *node, format string, a ...any) {
	if w.trace[kind] {
		fmt.Fprintf(&w.log, "%6dms %s: %s\n", w.now.Sub(epoch).Milliseconds(), n.id, fmt.Sprintf(format, a...))
	}
}

func (w *harness) after(d time.Duration, do func()) {
	w.seq++
	heap.Push(&w.queue, event{w.now.Add(d), w.seq, do})
}

// run lets time pass.
func (w *harness) run(d time.Duration) {
	end := w.now.Add(d)
	for n := 0; len(w.queue) > 0 && !w.queue[0].at.After(end); n++ {
		e := heap.Pop(&w.queue).(event)
		w.now = e.at
		e.do()
		if n > 2_000_000 {
			w.violate("the nodes never become idle")
			return
		}
	}
	w.now = end
}

// start starts a node incarnation at an address.
func (w *harness) start(name string, incarnation uint64, address string) *node {
	n := &node{
		w: w, id: messages.Node{Name: name, Incarnation: incarnation}, address: address,
		links: map[messages.Node]*Link{}, peerAddress: map[messages.Node]string{}, numbers: map[messages.Node]uint64{},
		nonces: incarnation << 16, armed: map[any]time.Time{}, sessions: map[messages.Node]*session{}, opened: map[messages.Node][]rdma.Generation{}, slowFence: time.Millisecond,
		used: map[messages.Node][]messages.Engine{}, said: map[messages.Node]uint64{}, heard: map[messages.Node]uint64{}, up: map[messages.Node]rdma.Generation{},
		pairs: map[string]*messages.Pairing{}, ready: map[string]bool{}, attached: map[place]messages.Engine{},
	}
	n.dir = NewDirectory(DirectoryConfig{Self: n.id})
	if w.nodes[name] == nil {
		w.order = append(w.order, name)
	}
	w.nodes[name], w.addrs[address] = n, n
	return n
}

// crash ends a process; its sessions die with it.
func (w *harness) crash(n *node) {
	n.dead = true
	if w.addrs[n.address] == n {
		delete(w.addrs, n.address)
	}
	for _, peer := range sorted(n.sessions, messages.Node.Compare) {
		n.breakOff(peer, n.sessions[peer].gen)
	}
}

// meet introduces b to a, as gossip would.
func (w *harness) meet(a, b *node) {
	if a.dead || a.links[b.id] != nil {
		return
	}
	a.open(b.id, b.address, a.numbers[b.id])
}

func (n *node) open(peer messages.Node, address string, first uint64) {
	n.peerAddress[peer] = address
	c := LinkConfig{
		Self: n.id, Peer: peer, Cluster: "test", FirstNumber: first,
		Nonce: func() uint64 { n.nonces++; return n.nonces },
	}
	if s := n.sessions[peer]; s != nil {
		c.Unfenced = []rdma.Generation{s.gen}
	}
	if l, ok := n.w.cluster[n.id.Name]; ok {
		c.Cluster = l
	}
	if v, ok := n.w.version[n.id.Name]; ok {
		c.VersionMin, c.VersionMax = v[0], v[1]
	}
	offers, ok := n.w.offers[n.id.Name]
	if !ok {
		offers = []string{"mem"}
	}
	for _, p := range offers {
		c.Endpoints = append(c.Endpoints, &messages.Endpoint{Provider: p, Endpoint: []byte(p + "@" + n.address)})
	}
	n.links[peer] = NewLink(n.w.now, c)
	n.arm(n.links[peer], func() { n.step(peer, Tick{}) })
}

// arm schedules a Tick at a machine's deadline.
func (n *node) arm(m interface{ Deadline() time.Time }, tick func()) {
	at := m.Deadline()
	if at.IsZero() || at.Equal(n.armed[m]) {
		return
	}
	n.armed[m] = at
	n.w.after(max(0, at.Sub(n.w.now)), func() {
		delete(n.armed, m)
		if n.dead || m != any(n.dir) && !n.has(m) {
			return
		}
		if d := m.Deadline(); !d.IsZero() && !d.After(n.w.now) {
			tick()
			if d := m.Deadline(); !d.IsZero() && !d.After(n.w.now) {
				n.w.violate("%s: %T is due again at the time of its tick", n.id, m)
			}
			return
		}
		n.arm(m, tick)
	})
}

// has reports whether the node still uses machine m.
func (n *node) has(m any) bool {
	for _, l := range n.links {
		if m == any(l) {
			return true
		}
	}
	return false
}

func (n *node) step(peer messages.Node, ev LinkEvent) {
	l := n.links[peer]
	if l == nil || n.dead {
		return
	}
	before := stateOf(l)
	effects := l.Step(n.w.now, ev)
	n.w.observed(before, nameOf(ev), stateOf(l))
	for _, e := range effects {
		n.carryOut(peer, e)
	}
	if n.links[peer] == l {
		n.arm(l, func() { n.step(peer, Tick{}) })
	}
}

func (n *node) stepDirectory(ev DirectoryEvent) {
	if n.dead {
		return
	}
	before := map[string]string{}
	if n.w.seen != nil {
		before = statesOf(n.dir)
	}
	effects := n.dir.Step(n.w.now, ev)
	n.w.checkReviewed(n, ev)
	if n.w.seen != nil {
		n.w.compareStates(before, statesOf(n.dir), ev)
	}
	for _, e := range effects {
		n.order(e)
	}
	n.arm(n.dir, func() { n.stepDirectory(Tick{}) })
}

// checkReviewed checks that another review would change nothing, so that a step never
// skips a necessary one.
func (w *harness) checkReviewed(n *node, ev DirectoryEvent) {
	d := n.dir
	deliveries := func() (k int) {
		for _, o := range d.remotes {
			k += len(o.deliveries)
		}
		return k
	}
	said, sequence, before := d.out, d.sequence, deliveries()
	d.out = nil
	d.rebuild()
	d.review()
	if len(d.out) > 0 || d.sequence != sequence || deliveries() != before {
		w.violate("%s: after %T a pair still needed a review: %v", n.id, ev, d.out)
	}
	d.out = said
}

// post queues an event for the Directory, like a message between actors.
func (n *node) post(ev DirectoryEvent) { n.w.after(0, func() { n.stepDirectory(ev) }) }

// carryOut carries out a Link effect.
func (n *node) carryOut(peer messages.Node, e LinkEffect) {
	w := n.w
	w.say(kindOf(e), n, "%s", printLink(peer, e))
	switch e := e.(type) {
	case Transmit:
		n.transmit(peer, e.Envelope)
	case Connect:
		n.connect(peer, e)
	case FenceSession:
		n.fence(peer, e.Generation)
	case Deliver:
		n.deliver(peer, e.Body)
	case Up:
		n.checkUp(peer, e.Generation)
		n.up[peer] = e.Generation
		for _, p := range n.pairs {
			for _, m := range append(slices.Clone(p.PrefillEngine), p.DecodeEngine...) {
				if m.Node == peer {
					n.use(m)
				}
			}
		}
		n.post(LinkUp{Node: peer, Address: n.peerAddress[peer], Generation: e.Generation})
	case Down:
		delete(n.up, peer)
		n.post(LinkDown{Node: peer})
	case SuspectChanged:
		n.post(LinkSuspect{Node: peer, Suspect: e.Suspect})
	case FencedHere:
		n.post(LinkFenced(e.at(peer)))
	case Lost:
		n.post(LinkLost{Node: peer, Cause: e.Cause})
	case Probed:
		n.post(NodeProbed{Node: peer, Alive: e.Alive})
	case Closed:
		if s := n.sessions[peer]; s != nil {
			w.violate("%s: closed with generation %s of %s not fenced", n.id, s.gen, peer)
		}
		delete(n.links, peer)
	}
}

func (f FencedHere) at(peer messages.Node) LinkFenced {
	return LinkFenced{Node: peer, Generation: f.Generation}
}

// order carries out a Directory effect.
func (n *node) order(e DirectoryEffect) {
	n.w.say("directory", n, "%s", printDirectory(e))
	switch e := e.(type) {
	case SendTo:
		n.w.after(0, func() { n.step(e.Node, Submit{Body: e.Body}) })
	case ProbeNode:
		if n.w.noProbes {
			return
		}
		if n.links[e.Node] == nil {
			n.w.after(0, func() { n.stepDirectory(NodeProbed{Node: e.Node}) })
			return
		}
		n.w.after(0, func() { n.step(e.Node, Probe{}) })
	case FenceNode:
		n.w.after(0, func() { n.step(e.Node, FenceWanted{Generation: e.Generation, Reason: e.Reason}) })
	case Attached:
		n.attached[place{e.Engine.Instance, e.Engine.Rank}] = e.Engine
	case Refused:
		for _, d := range n.wanted {
			if d.GetEngine().Engine() == e.Engine {
				n.w.after(time.Second, func() { n.stepDirectory(Attach{Description: d}) })
			}
		}
	case PairUp:
		n.checkPair(e.Pairing)
		name := e.Pairing.Prefill + "+" + e.Pairing.Decode
		n.pairs[name], n.ready[name] = e.Pairing, true
	case PairUnfit:
	case PairWaiting:
		n.ready[e.Prefill+"+"+e.Decode] = false
	case PairDown:
		delete(n.pairs, e.Prefill+"+"+e.Decode)
		delete(n.ready, e.Prefill+"+"+e.Decode)
	case EngineLost:
		p := place{e.Engine.Instance, e.Engine.Rank}
		if n.attached[p] == e.Engine { // a lost local engine stops and is detached
			delete(n.attached, p)
			n.w.after(5*time.Millisecond, func() { n.stepDirectory(Detach(e)) })
		}
	}
}
