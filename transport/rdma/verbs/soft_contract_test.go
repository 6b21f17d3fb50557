package verbs

import (
	"fmt"
	"testing"
	"time"

	"kvferry/tests/support/extent"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// softNode starts a provider with simulated devices NAME0, NAME1 and so on, each on its own
// PCIe path.
func softNode(t *testing.T, f *soft, name string, devices int, change ...func(c *Config)) *Provider {
	t.Helper()
	x := softTree(t, name, devices)
	c := Config{Bind: "127.0.0.1:0", Sysfs: x.root, fabric: f, Log: func(_ Level, text string) { t.Log(name, text) }}
	for _, with := range change {
		with(&c)
	}
	p, err := Listen(c)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func softTree(t *testing.T, name string, devices int) *tree {
	t.Helper()
	x := newTree(t)
	for i := range devices {
		device, netdev := fmt.Sprintf("%s%d", name, i), fmt.Sprintf("eth%d", i)
		x.net(netdev, "up")
		x.device(device, "mlx5_core", fmt.Sprintf("pci0000:%02x/0000:%02x:00.0", i+1, i+1), i)
		x.port(device, 1, "4: ACTIVE", "Ethernet", "400 Gb/sec (4X NDR)", v2+"|"+softAddress(name, i)+"|"+netdev)
	}
	return x
}

func softAddress(name string, device int) string { return fmt.Sprintf("10.%d.%d.1", name[0], device) }

// gpus registers all memory as device memory.
type gpus struct{ *Provider }

func (p gpus) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	d, err := rdma.NewDeviceMemory(m.Name(), rdma.DMABuf{File: m.File(), Addr: 1 << 44, Bytes: m.Len()})
	if err != nil {
		return rdma.Descriptor{}, err
	}
	return p.Provider.Register(d)
}

// Run the conformance suite with unequal rail counts, with device memory, and with tiny queues.
func TestContract(t *testing.T) {
	for _, c := range []struct {
		name string
		a, b int
		gpus bool // use device memory, where writes become visible late
		with func(f *soft)
	}{
		{"two rails and one", 2, 1, false, func(*soft) {}},
		{"device memory", 1, 1, true, func(f *soft) {
			f.visibleAfter = 50 * time.Millisecond
			// The lag keeps writes in flight until the suite revokes, quiesces or fences them.
			f.lag = func() time.Duration { return time.Millisecond }
		}},
		{"small devices", 1, 2, false, func(f *soft) {
			f.limit = func(string) Limits {
				l := softLimits
				l.MaxQPWR, l.MaxSGE, l.MaxCQE, l.MaxMR, l.MaxMsg, l.MTU = 128, 1, 100, 3<<20, 1<<20, 1024
				return l
			}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.name != "two rails and one" {
				extent.Rare(t, "repeats the contract")
			}
			rdmatest.Run(t, func(t *testing.T) (a, b rdma.Provider) {
				f := newSoft()
				c.with(f)
				if c.gpus {
					// With more stripes, every chunk would be posted before the suite can stop the writes.
					one := func(c *Config) { c.QueuePairs = 1 }
					return gpus{softNode(t, f, "a", c.a, one)}, gpus{softNode(t, f, "b", c.b, one)}
				}
				return softNode(t, f, "a", c.a), softNode(t, f, "b", c.b)
			})
		})
	}
}
