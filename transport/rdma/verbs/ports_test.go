package verbs

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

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
