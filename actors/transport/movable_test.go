package transport_test

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/actors"
	"kvferry/actors/transport"
	"kvferry/engine"
	"kvferry/messages"
	"kvferry/pairing/paths"
	"kvferry/tests/support/device"
	"kvferry/transport/rdma"
)

const gpuAddress = "0000:17:00.0"

// exportedCache returns two regions of a cache, a probe and a ring.
func exportedCache(t *testing.T, marked bool) *actors.RegisterMemory {
	ring, err := rdma.NewMemory("ring", 4*4096)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ring.Close() })
	m := &actors.RegisterMemory{Ring: &actors.Ring{Cache: []uint64{1 << 30, 2 << 30, 8 << 20}, SlotBytes: 4096, Tell: func(engine.Notice) {}}}
	for i, bytes := range m.Ring.Cache {
		region, err := rdma.NewDeviceMemory("gpu", rdma.DMABuf{File: ring.File(), Addr: uint64(i+1) << 40, Bytes: bytes})
		if err != nil {
			t.Fatal(err)
		}
		if marked {
			region.SetMovable()
		}
		m.Memory = append(m.Memory, region)
	}
	m.Memory = append(m.Memory, ring)
	for _, region := range m.Memory {
		region.SetNear(rdma.Near{PCI: gpuAddress})
	}
	return m
}

// registerWith returns the regions that a new transport makes of an engine's memory.
func registerWith(t *testing.T, p rdma.Provider, policy paths.Policy, sysfs string, m *actors.RegisterMemory) []*messages.Region {
	return registerLogged(t, zap.NewNop(), p, policy, sysfs, m)
}

func registerLogged(t *testing.T, log *zap.Logger, p rdma.Provider, policy paths.Policy, sysfs string, m *actors.RegisterMemory) []*messages.Region {
	g := &grants{t: t, replies: make(chan any, 1)}
	g.system = actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
	env := &actors.Env{System: g.system, Clock: actors.RealClock{}, Log: log, Paths: policy, Sysfs: sysfs}
	props, err := transport.New(env, messages.Node{Name: "a", Incarnation: 1}, []rdma.Provider{p})
	if err != nil {
		t.Fatal(err)
	}
	g.pid, m.Owner = g.system.Root.Spawn(props), g.system.Root.Spawn(g.recorderProps())
	t.Cleanup(func() { _ = g.system.Root.StopFuture(g.pid).Wait() })
	g.send(m)
	answer := expect[*actors.MemoryRegistered](g)
	if answer.Err != nil {
		t.Fatal(answer.Err)
	}
	return answer.Regions
}

func TestAnAMDCacheGoesDirectOnlyIfItIsNamedAndStaysOnTheGPU(t *testing.T) {
	type files = map[string]string
	const counter = "mem_info_gtt_used"
	both := []string{"direct", "ring"}
	for name, c := range map[string]struct {
		sysfs          files
		marked         bool
		paths, require []string
		why            string
		registered     int // regions of the GPU that a card has seen
	}{
		"NVIDIA":                {files{"vendor": "0x10de\n"}, false, nil, nil, "", 3},
		"by default":            {files{"vendor": "0x1002\n", counter: "5\n"}, true, nil, nil, "names direct", 0},
		"not marked":            {files{"vendor": "0x1002\n", counter: "5\n"}, false, nil, nil, "names direct", 0},
		"hidden from the node":  {nil, true, nil, nil, "names direct", 0},
		"only a provider named": {files{counter: "5\n"}, true, nil, []string{"verbs"}, "names direct", 0},
		"named in paths":        {files{counter: "5\n"}, true, both, nil, "", 3},
		"named in require":      {files{counter: "5\n"}, true, nil, []string{"direct"}, "", 3},
		"without the counter":   {files{"vendor": "0x1002\n"}, true, both, nil, "cannot check", 0},
		"everything moves":      {files{counter: "5\n", "moves_from": "1"}, true, both, nil, "moved a spare buffer", 1},
		"not marked, and moves": {files{"vendor": "0x1002\n", counter: "5\n", "moves_from": "1"}, false, both, nil, "moved a spare buffer", 1},
		"only the cache moves":  {files{counter: "5\n", "moves_from": "100000000"}, true, both, nil, "moved a part of the cache", 2},
	} {
		t.Run(name, func(t *testing.T) {
			sysfs, card := t.TempDir(), newScripted("verbs")
			folder := filepath.Join(sysfs, "bus/pci/devices", gpuAddress)
			for file, text := range c.sysfs {
				if err := errors.Join(os.MkdirAll(folder, 0o700), os.WriteFile(filepath.Join(folder, file), []byte(text), 0o600)); err != nil {
					t.Fatal(err)
				}
			}
			policy, err := paths.Parse(c.paths, c.require, "", []string{"verbs"})
			if err != nil {
				t.Fatal(err)
			}
			m := exportedCache(t, c.marked)
			regions := registerWith(t, device.Moving(card, sysfs), policy, sysfs, m)
			direct, why := c.why == "", regions[3].Indirect
			if !strings.Contains(why, c.why) || direct != (why == "") {
				t.Errorf("got the reason %q, want %q", why, c.why)
			}
			if got := int(card.regions) - 1; got != c.registered || !direct && len(card.gone) != got {
				t.Errorf("%d regions were registered and %d deregistered, want %d registered", got, len(card.gone), c.registered)
			}
			for i, r := range regions[:3] {
				id := uint64(2 + i) // the ring has the first ID
				if c.marked {
					id = uint64(4 - i)
				}
				if direct != (len(r.Keys) == 1) || direct && r.Keys[0].Region != id {
					t.Errorf("region %d has the keys %v", i, r.Keys)
				}
			}
		})
	}
}

func TestANodeThatNamesDirectWarnsOfAGPUsCacheWithoutExport(t *testing.T) {
	const reason = "the server's own KVFERRY_PATHS must name direct"
	for name, c := range map[string]struct {
		paths, require []string
		hostMemory     bool
		warnings       int
	}{
		"by default":       {},
		"only the ring":    {paths: []string{"ring"}},
		"named in paths":   {paths: []string{"direct", "ring"}, warnings: 1},
		"named in require": {require: []string{"direct"}, warnings: 1},
		"without a GPU":    {paths: []string{"direct", "ring"}, hostMemory: true},
	} {
		t.Run(name, func(t *testing.T) {
			policy, err := paths.Parse(c.paths, c.require, "", []string{"verbs"})
			if err != nil {
				t.Fatal(err)
			}
			m := exportedCache(t, true)
			m.Memory, m.Ring.Unexported, m.Ring.HostMemory = m.Memory[3:], reason, c.hostMemory
			core, logs := observer.New(zap.WarnLevel)
			registerLogged(t, zap.New(core), newScripted("verbs"), policy, t.TempDir(), m)
			if got := logs.FilterField(zap.String("reason", reason)).Len(); got != c.warnings {
				t.Errorf("got %d warnings with the server's reason, want %d: %v", got, c.warnings, logs.All())
			}
		})
	}
}

// blind is a provider whose sysfs has no GPUs.
type blind struct{ *scripted }

func (b blind) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	if m.Near().PCI != "" {
		return rdma.Descriptor{}, errors.New("not the address of a PCI device here")
	}
	return b.scripted.Register(m)
}

func TestAGPUThatTheNodeCannotSeeStillHasItsRing(t *testing.T) {
	regions := registerWith(t, blind{newScripted("verbs")}, paths.Policy{}, t.TempDir(), exportedCache(t, false))
	if ring := regions[3]; len(ring.Keys) != 1 || !strings.Contains(ring.Indirect, "not the address") {
		t.Errorf("got the ring %v, want it registered, with the reason why the cache is not", ring)
	}
}
