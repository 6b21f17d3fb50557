package verbs

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
	"kvferry/transport/rdma/verbs/control"
)

// KeepBusy makes a card's firmware do other work for a while, such as the queue pairs of other links.
func (h *Host) KeepBusy(rail int, d time.Duration) {
	h.ports[rail].commands <- struct{}{}
	time.AfterFunc(d, func() { <-h.ports[rail].commands })
}

// Release 0.2.0 connects offers one by one in its channel's reader, and each takes a second where ARP fails. It describes
// a ring as near to all of its rails.
func TestAWakingLinkAsksAReleasedListenerForFewStripes(t *testing.T) {
	p := newProvider(Config{patience: patienceDefault})
	s := newSession(p)
	s.Dial, s.rails = true, HostRails
	for i := range HostRails {
		p.cards, s.ports = append(p.cards, &card{index: i}), append(s.ports, &control.Rail{})
		s.trialLocked(pair{i, i}).trying = 1
		e := places{source: place{near: 1 << i}, target: place{near: 1<<HostRails - 1}}
		s.routes[e] = &route{places: e}
	}
	s.stripes = []*stripe{{session: s, card: p.cards[0], ready: true, live: true}}
	s.rerouteLocked(time.Now())
	across := 0
	for x, trial := range s.trials {
		if trial.wished && x.from != x.to {
			across++
		}
	}
	if across > 0 {
		t.Errorf("pairs across rails that are wished for: got %d, want none, because each card's partner is on its way", across)
	}
}

// failingFabric has one device that registers nothing once failed is closed.
type failingFabric struct {
	*soft
	device string
	failed chan struct{}
}

type failingNIC struct {
	nic
	failed chan struct{}
}

func (f failingFabric) open(device string, port int) (nic, error) {
	n, err := f.soft.open(device, port)
	if err == nil && device == f.device {
		n = failingNIC{n, f.failed}
	}
	return n, err
}

func (n failingNIC) register(w window, x access) (registration, error) {
	select {
	case <-n.failed:
		return nil, &MemoryError{Bytes: w.bytes, Err: syscall.EIO}
	default:
		return n.nic.register(w, x)
	}
}

func TestHostMemoryIsRegisteredWithoutAFailedDevice(t *testing.T) {
	f := failingFabric{newSoft(), "a1", make(chan struct{})}
	p := softNode(t, f.soft, "a", 2, func(c *Config) { c.fabric = f })
	close(f.failed)
	f.send("a1", deviceEvent{kind: eventDevice, text: "device fatal error"})
	eventually(t, "the card is down", func() bool { return p.cards[1].isDown() != nil })
	m, err := rdma.NewMemory("ring", 4096)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	defer p.Close()
	if _, err := p.Register(m); err != nil {
		t.Errorf("got %v, want the memory registered with the card that works", err)
	}
}

// A privileged pod can open the virtual functions of other pods, whose addresses it does not see.
func TestVirtualFunctionsOfOtherPodsAreNotKept(t *testing.T) {
	x := newTree(t)
	x.net("net1", "up")
	for i := range 8 {
		name, path := fmt.Sprintf("vf%d", i), fmt.Sprintf("pci0000:01/0000:01:01.%d", i)
		x.device(name, "mlx5_core", path, 0)
		x.link("../0000:01:00.0", "devices", path, "physfn")
		gid := ""
		if i == 0 {
			gid = v2 + "|10.0.0.1|net1"
		}
		x.port(name, 1, "4: ACTIVE", "Ethernet", "400 Gb/sec (4X NDR)", gid)
	}
	p := softNode(t, newSoft(), "a", 0, func(c *Config) { c.Sysfs = x.root })
	defer p.Close()
	if len(p.cards) != 1 {
		t.Errorf("cards that register all memory: got %s, want only vf0:1", joined(p.cards, (*card).name))
	}
}

func TestAPortWithoutACompatiblePartnerSaysWhy(t *testing.T) {
	f, x := newSoft(), softTree(t, "a", 1)
	x.device("ib", "mlx5_core", "pci0000:09/0000:09:00.0", 0)
	x.port("ib", 1, "4: ACTIVE", "InfiniBand", "400 Gb/sec (4X NDR)", v1+"|fe80::a")
	w := &softPair{t: t, f: f, a: softNode(t, f, "a", 0, func(c *Config) { c.Sysfs = x.root }), b: softNode(t, f, "b", 1)}
	w.World = rdmatest.NewWorld(t, w.a, w.b)
	defer w.Close()
	w.Connect()
	w.connected()
	for _, r := range slices.Concat(idleRails(w.a, "b"), idleRails(w.b, "a")) {
		if r.Why == "" {
			t.Errorf("%s is shown as being tried, but never will be", r.Name)
		}
	}
}

// A card whose partner is cut off finds all other rails. Memory without a place must not crowd on it.
func TestNoCardCarriesMoreStripesOfARouteThanOthers(t *testing.T) {
	const cards = 8
	f := newSoft()
	for i := range cards {
		f.sever(fmt.Sprintf("a%d", i), "b3", true)
	}
	w := newSoftPair(t, f, cards, cards)
	defer w.Close()
	eventually(t, "a3 has a partner", func() bool { return joins(w.a, "b", 3, 0) })
	w.connected()
	w.a.mu.Lock()
	defer w.a.mu.Unlock()
	var counts [cards]int
	carriers, _ := places{}.carriers(w.a.core.Sessions["b"].stripes)
	for _, st := range carriers {
		counts[st.card.index]++
	}
	if slices.Max(counts[:]) > 2*queuePairsDefault {
		t.Errorf("carriers by card: got %v, want at most %d each", counts, 2*queuePairsDefault)
	}
}

// Two limited members of a partition cannot reach each other.
func TestFullMembershipOfAPartitionIsPreferred(t *testing.T) {
	build := func(x *tree, name string) {
		withPartitions(x, name)
		x.file("0x0012", x.home(name), "ports/1/pkeys/1")
	}
	if got := links(t, build, func(c *Config) { c.PartitionKey = 0x8012 })[0].Partition; got != 2 {
		t.Errorf("got index %d, want 2, which holds 0x8012", got)
	}
}
