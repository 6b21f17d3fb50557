package node

import (
	"context"
	"path/filepath"
	"strings"
	"testing"

	"kvferry/messages"
	"kvferry/node/socket"
	"kvferry/node/socket/client"
	"kvferry/transport/rdma"
)

// reachDevices names an environment variable. If it is set, test nodes use a provider that can
// access device memory, as an RDMA NIC can.
const reachDevices = "KVFERRY_TEST_REACH_DEVICES"

// deviceReach is a provider that accepts fake device memory: a memfd that poses as a dma-buf.
type deviceReach struct{ rdma.Provider }

func (p deviceReach) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	if m.Device() == nil {
		return p.Provider.Register(m)
	}
	mapped, err := rdma.MapMemory(m.Name(), m.File())
	if err != nil {
		return rdma.Descriptor{}, err
	}
	return p.Provider.Register(mapped) // stays mapped until the process exits
}

// gpu returns a function that presents host memory as a dma-buf from a GPU driver.
func gpu(t *testing.T) func(*rdma.Memory) *rdma.Memory {
	return func(m *rdma.Memory) *rdma.Memory {
		d, err := rdma.NewDeviceMemory("gpu", rdma.DMABuf{File: m.File(), Addr: 0x7f42_0000_0000, Bytes: m.Len()})
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
}

// If the provider can access GPU memory, the cache moves without a staging copy in the engine.
func TestEnginesTransferDeviceMemory(t *testing.T) {
	t.Setenv(reachDevices, "1")
	p := startOwnIn(t, gpu(t), "prefill", messages.Role_ROLE_PREFILL, ownDeployment(3))
	d := startOwnIn(t, gpu(t), "decode", messages.Role_ROLE_DECODE, ownDeployment(3), p.gossip)
	handOver(t, p, d)
}

// A node refuses device memory if any of its providers cannot access it. The error gives the remedy.
func TestDeviceMemoryIsRefusedUnlessEveryProviderSupportsIt(t *testing.T) {
	path := filepath.Join(t.TempDir(), "engines")
	startProcess(t, "n", path)
	deployment := ownDeployment(1)
	layout, reasons := deployment.Instance(64)
	if len(reasons) > 0 {
		t.Fatal(reasons)
	}
	memory, err := rdma.NewMemory("gpu", layout.Engines[0].RegionBytes[0])
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	_, err = client.Dial(context.Background(), path, client.Attach{Attachment: socket.Attachment{
		Software: "test", Role: messages.Role_ROLE_DECODE, Instance: "d", Layout: layout, Memory: []*rdma.Memory{gpu(t)(memory)},
	}})
	if err == nil || !strings.Contains(err.Error(), "verbs alone") {
		t.Errorf("got %v, want a refusal that names the provider", err)
	}
}
