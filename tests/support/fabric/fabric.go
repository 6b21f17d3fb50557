// Package fabric provides an in-memory network for testing whole nodes in one process and in
// virtual time (testing/synctest). It carries gossip packets and streams (Transport) and actor
// messages (Attach), and injects latency, loss, duplicates, partitions and crashes. A host is
// identified by its IP address, and may have both a transport and an actor system.
//
// The guarantees match those of the real transports. Packets may be lost or reordered. Actor
// messages are copied when sent and stay in order between each pair of nodes. They arrive at most
// once unless Faults asks for duplicates, and late if a cut has held them back.
package fabric

import (
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"time"

	"kvferry/actors"
)

// Faults configures the faults that apply to all traffic. The zero value is a perfect network
// without latency.
type Faults struct {
	// Latency is the one-way delay. A random delay of up to Jitter is added to it.
	Latency, Jitter time.Duration
	// PacketLoss is the fraction of gossip packets that are lost, 0 to 1.
	PacketLoss float64
	// MessageLoss is the fraction of actor messages that are lost, 0 to 1.
	MessageLoss float64
	// MessageDuplicate is the fraction of actor messages that arrive twice, 0 to 1.
	MessageDuplicate float64
	// Hold queues actor messages during a cut and delivers them when it heals, like a TCP
	// connection that survives an outage. Without Hold, those messages are lost.
	Hold bool
}

// DefaultFaults is a healthy local network.
var DefaultFaults = Faults{Latency: 200 * time.Microsecond}

// Net is one network. All methods may be called from any goroutine.
type Net struct {
	clock      actors.Clock // for actor messages; gossip uses package time
	mu         sync.Mutex
	rng        *rand.Rand
	faults     Faults
	cut        map[direction]bool
	crashed    map[string]bool       // hosts that refuse no dial
	prefix     string                // see Firewall
	transports map[string]*Transport // by address
	nodes      map[string]*Node      // by address
	links      map[direction]*link   // by addresses
	streams    map[*stream]struct{}
}

// direction leads from one host or address to another.
type direction struct{ from, to string }

// New returns a network with DefaultFaults. The seed drives loss, duplication and jitter, but not
// goroutine scheduling.
func New(seed uint64) *Net { return NewAt(actors.RealClock{}, seed) }

// NewAt is like New, but schedules actor messages on clock. If one goroutine runs the clock and
// all actors, the seed determines the whole run.
func NewAt(clock actors.Clock, seed uint64) *Net {
	return &Net{
		clock:      clock,
		rng:        rand.New(rand.NewPCG(seed, 0)),
		faults:     DefaultFaults,
		cut:        map[direction]bool{},
		crashed:    map[string]bool{},
		transports: map[string]*Transport{},
		nodes:      map[string]*Node{},
		links:      map[direction]*link{},
		streams:    map[*stream]struct{}{},
	}
}

// SetFaults replaces the faults for everything sent from now on.
func (n *Net) SetFaults(f Faults) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.faults = f
}

// Firewall makes nodes filter messages like the real firewall: they accept only KVFerry's message
// types, and only for actors whose IDs begin with prefix ("kvferry/peers/"). Node.Dropped counts
// the rejected messages. By default, nodes accept any protobuf message.
func (n *Net) Firewall(prefix string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.prefix = prefix
}

// Cut blocks all traffic between two hosts in both directions, and breaks their streams.
func (n *Net) Cut(a, b string) {
	n.setCut(true, direction{a, b}, direction{b, a})
}

// CutOneWay blocks packets and actor messages in one direction only. Streams need both directions,
// so they break.
func (n *Net) CutOneWay(from, to string) {
	n.setCut(true, direction{from, to})
}

// CutGossip blocks gossip between two hosts in both directions. Actor messages still pass.
func (n *Net) CutGossip(a, b string) {
	n.setCut(true, direction{gossipOnly + a, b}, direction{gossipOnly + b, a})
}

// CutPackets blocks gossip packets in one direction, like a UDP filter.
func (n *Net) CutPackets(from, to string) {
	n.setCut(true, direction{packetsOnly + from, to})
}

// CutStreams blocks gossip streams between two hosts in both directions, like a TCP filter.
func (n *Net) CutStreams(a, b string) {
	n.setCut(true, direction{streamsOnly + a, b}, direction{streamsOnly + b, a})
}

// CutMessages blocks actor messages between two hosts in both directions.
func (n *Net) CutMessages(a, b string) {
	n.setCut(true, direction{messagesOnly + a, b}, direction{messagesOnly + b, a})
}

// Split cuts every host in left off from every host in right.
func (n *Net) Split(left, right []string) {
	for _, a := range left {
		for _, b := range right {
			n.Cut(a, b)
		}
	}
}

// Heal undoes all cuts between two hosts.
func (n *Net) Heal(a, b string) {
	for _, what := range []string{"", gossipOnly, packetsOnly, streamsOnly, messagesOnly} {
		n.setCut(false, direction{what + a, b}, direction{what + b, a})
	}
}

// HealAll undoes all cuts.
func (n *Net) HealAll() {
	n.mu.Lock()
	clear(n.cut)
	n.mu.Unlock()
	n.pumpAll()
}

func (n *Net) setCut(cut bool, directions ...direction) {
	n.mu.Lock()
	for _, r := range directions {
		if !cut {
			delete(n.cut, r)
			continue
		}
		n.cut[r] = true
		for s := range n.streams {
			from := strings.TrimPrefix(strings.TrimPrefix(r.from, gossipOnly), streamsOnly)
			if s.between == (direction{from, r.to}) || s.between == (direction{r.to, from}) {
				n.breakLocked(s)
			}
		}
	}
	n.mu.Unlock()
	n.pumpAll()
}

// Crash simulates a power failure: the host stops sending and receiving, and its peers are not
// notified. A node that sends it an actor message gets PeerDown after refusedAfter, as for any
// address without a listener. Transport and Attach may reuse the host's addresses at once. Its
// actors keep running in isolation, so the test must stop them.
func (n *Net) Crash(host string) { n.removeHost(host, false) }

// Kill simulates the death of a host's processes. Unlike Crash, it notifies the nodes that were
// connected to the host's actors, after the network latency. The host then refuses gossip's dials.
func (n *Net) Kill(host string) { n.removeHost(host, true) }

func (n *Net) removeHost(host string, notify bool) {
	n.mu.Lock()
	n.crashed[host] = !notify
	var transports []*Transport
	for _, t := range n.transports {
		if t.host == host {
			transports = append(transports, t)
		}
	}
	var nodes []*Node
	for _, d := range n.nodes {
		if hostOf(d.address) == host {
			nodes = append(nodes, d)
		}
	}
	for s := range n.streams {
		if s.between.from == host || s.between.to == host {
			n.breakLocked(s)
		}
	}
	n.mu.Unlock()
	for _, t := range transports {
		_ = t.Shutdown()
	}
	for _, d := range nodes {
		d.detach(notify)
	}
}

// Prefixes for direction.from that restrict a cut to one kind of traffic.
const (
	gossipOnly   = "gossip of "
	packetsOnly  = "packets of "
	streamsOnly  = "streams of "
	messagesOnly = "messages of "
)

// passesLocked reports whether one kind of traffic can pass from one host to another.
func (n *Net) passesLocked(what, from, to string) bool {
	return !n.cut[direction{from, to}] && !n.cut[direction{what + from, to}]
}

// delayLocked returns the latency plus random jitter.
func (n *Net) delayLocked() time.Duration {
	d := n.faults.Latency
	if n.faults.Jitter > 0 {
		d += time.Duration(n.rng.Int64N(int64(n.faults.Jitter)))
	}
	return d
}

func (n *Net) chanceLocked(share float64) bool { return share > 0 && n.rng.Float64() < share }

func hostOf(address string) string {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return address
	}
	return host
}
