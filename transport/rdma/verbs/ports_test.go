package verbs

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// podFabric opens only the devices that a pod was given.
type podFabric struct {
	*soft
	given []string
}

func (f podFabric) open(device string, port int) (nic, error) {
	if !slices.Contains(f.given, device) {
		return nil, &CallError{Call: "ibv_open_device", Device: device, Err: syscall.ENODEV}
	}
	return f.soft.open(device, port)
}

// A device that cannot be opened neither ends the provider nor displaces another port.
func TestAPodUsesThePortsThatItCanOpen(t *testing.T) {
	x := twoSockets(t)
	for _, c := range []struct{ given, named, want string }{
		{"mlx5_0 mlx5_1 mlx5_2 mlx5_3 mlx5_9", "", "mlx5_0:1 mlx5_1:1 mlx5_2:1 mlx5_3:1"},
		{"mlx5_1 mlx5_3 mlx5_9", "", "mlx5_1:1 mlx5_3:1"},
		{"mlx5_9", "", "mlx5_9:1"}, // the slow one
		{"", "", "no port can be used: mlx5_0:1: verbs: ibv_open_device"},
		{"mlx5_1", "mlx5_0", "device mlx5_0:1: verbs: ibv_open_device"},
	} {
		f := newSoft()
		config := Config{Sysfs: x.root, fabric: podFabric{f, strings.Fields(c.given)}}
		if c.named != "" {
			config.Devices = []Pick{{Device: c.named, GID: -1}}
		}
		chosen, passed, err := Survey(config)
		var names []string
		for _, x := range chosen {
			names = append(names, x.Name())
		}
		switch got := strings.Join(names, " "); {
		case err != nil && !strings.Contains(err.Error(), c.want), err == nil && got != c.want:
			t.Errorf("given %q: got %q and error %v, want %q", c.given, got, err, c.want)
		case err == nil && len(chosen)+len(passed) != 5:
			t.Errorf("given %q: got reasons for %v, want one for each port that is not used", c.given, passed)
		case len(f.nics) > 0:
			t.Errorf("given %q: %d devices are left open", c.given, len(f.nics))
		}
	}
}

// links returns how the queue pairs of a node are connected, once it has a session and device memory.
func links(t *testing.T, build func(x *tree, name string), change func(*Config)) (all []link) {
	f := newSoft()
	var nodes [2]*Provider
	for i, name := range []string{"a", "b"} {
		x := newTree(t)
		x.device(name, "mlx5_core", "pci0000:01/0000:01:00.0", 0)
		build(x, name)
		nodes[i] = softNode(t, f, name, 0, change, func(c *Config) { c.Sysfs = x.root })
	}
	w := &softPair{t: t, f: f, a: nodes[0], b: nodes[1], World: rdmatest.NewWorld(t, gpus{nodes[0]}, nodes[1])}
	defer w.Close()
	w.Connect()
	w.connected()
	w.Register(w.A, 4096)
	queues := f.queuesOf("a")
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, q := range queues {
		all = append(all, q.link)
	}
	if !slices.ContainsFunc(all, func(l link) bool { return l.Loop }) || len(all) < 2 {
		t.Fatalf("got the queue pairs %+v, want stripes and a loop", all)
	}
	return all
}

func TestStripesGetTheTrafficClass(t *testing.T) {
	for _, c := range []struct {
		gid, file     string
		setting, want int
	}{
		{v2, "", 0, 106},
		{v2, "Global tclass=162", 0, 162},
		{v2, "Global tclass=162", 96, 96},
		{v2, "Global tclass=162", TrafficClassZero, 0},
		{v2, "", TrafficClassZero, 0},
		{v1, "", 0, 0},
	} {
		build := func(x *tree, name string) {
			x.net("eth0", "up")
			x.port(name, 1, "4: ACTIVE", "Ethernet", "400 Gb/sec (4X NDR)", c.gid+"|"+softAddress(name, 0)+"|eth0")
			x.file(c.file, x.home(name), "tc/1/traffic_class")
		}
		for _, l := range links(t, build, func(config *Config) { config.TrafficClass = c.setting }) {
			if !l.Loop && int(l.TrafficClass) != c.want {
				t.Errorf("%+v: got class %d", c, l.TrafficClass)
			}
		}
	}
}

func withPartitions(x *tree, name string) {
	x.port(name, 1, "4: ACTIVE", "InfiniBand", "400 Gb/sec (4X NDR)", "IB/RoCE v1|fe80::"+name)
	for i, key := range []string{"0xffff", "0x0000", "0x8012", "0x0034"} {
		x.file(key, x.home(name), "ports/1/pkeys", fmt.Sprint(i))
	}
}

func TestQueuePairsGetTheIndexOfThePartitionKey(t *testing.T) {
	for key, want := range map[int]int{0: 0, 0x8012: 2, 0x12: 2, 0x8034: 3} {
		for _, l := range links(t, withPartitions, func(c *Config) { c.PartitionKey = key }) {
			if l.Partition != want {
				t.Errorf("key %#x: got index %d, want %d", key, l.Partition, want)
			}
		}
	}
	x := newTree(t)
	x.device("a", "mlx5_core", "pci0000:01/0000:01:00.0", 0)
	withPartitions(x, "a")
	const want = "its partition keys are [0xffff 0x8012 0x0034], want 0x8056 among them"
	if _, _, err := Survey(Config{Sysfs: x.root, PartitionKey: 0x8056, fabric: newSoft()}); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got error %v, want %q", err, want)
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

// An interface may get its MTU only when it is brought up.
func TestAPortThatComesUpHasItsPresentMTU(t *testing.T) {
	f := newSoft()
	var mtu atomic.Int64
	mtu.Store(1024)
	f.limit = func(string) Limits {
		l := softLimits
		l.MTU = int(mtu.Load())
		return l
	}
	w := &softPair{t: t, f: f, a: softNode(t, f, "a", 1), b: softNode(t, f, "b", 1)}
	w.World = rdmatest.NewWorld(t, w.a, w.b)
	defer w.Close()
	mtu.Store(4096)
	for _, p := range []*Provider{w.a, w.b} {
		p.cards[0].on(deviceEvent{kind: eventPort, port: 1, text: "port active"})
	}
	w.Connect()
	w.connected()
	if got := f.queuesOf("a0")[0].link.MTU; got != 4096 {
		t.Errorf("got an MTU of %d, want 4096", got)
	}
}

// filelessFabric lacks the file of each device but one.
type filelessFabric struct {
	*soft
	given string
}

func (f filelessFabric) open(device string, port int) (nic, error) {
	if device != f.given {
		return nil, &CallError{Call: "ibv_get_device_list", Device: device, Err: syscall.ENOENT}
	}
	return f.soft.open(device, port)
}

func TestAPodThatWasGivenSomeCardsGetsNoWarning(t *testing.T) {
	x := twoSockets(t)
	for _, given := range []string{"mlx5_1", "mlx5_9"} {
		if got := surveyed(Config{Sysfs: x.root, fabric: filelessFabric{newSoft(), given}}); got != given+":1" {
			t.Errorf("got %q, want only the port of %s", got, given)
		}
	}
}

func TestASpareThatIsStillUnusableGetsNoWarning(t *testing.T) {
	x := ratedHost(t, "a", portsAt(2, 400))
	x.setPort("a1", "1: DOWN", 40)
	var warnings atomic.Int64
	log := func(level Level, _ string) {
		if level == Warn {
			warnings.Add(1)
		}
	}
	p := softNode(t, newSoft(), "a", 0, func(c *Config) { c.Sysfs, c.Log = x.root, log })
	defer p.Close()
	active := deviceEvent{kind: eventPort, port: 1, text: "port active", repeated: true}
	p.cards[1].on(active)
	x.setPort("a1", "4: ACTIVE", 25)
	p.cards[1].on(active)
	if got := warnings.Load(); got != 0 {
		t.Errorf("got %d warnings of a port that is down, and then too slow", got)
	}
	x.setPort("a1", "4: ACTIVE", 400)
	p.cards[1].on(active)
	if warnings.Load() == 0 {
		t.Error("got no warning when the port came into use")
	}
}
