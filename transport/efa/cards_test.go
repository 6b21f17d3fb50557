//go:build cgo && linux && !kvferry_portable

package efa

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"

	"kvferry/tests/support/efatest"
	"kvferry/transport/rdma"
	"kvferry/transport/reads"
)

func TestABI(t *testing.T) {
	if _, err := os.Stat("/usr/include/infiniband/efadv.h"); err != nil {
		t.Skip("the headers of libefa are missing: install libibverbs-dev")
	}
	const source = "testdata/abi.c"
	_, err := os.Stat(source) // so that Go's cache of results notices a change
	must(t, err)
	if out, err := exec.Command("cc", "-fsyntax-only", "-Wall", source).CombinedOutput(); err != nil {
		t.Errorf("abi.h differs from the headers: %v\n%s", err, out)
	}
}

func TestAnUnusableLibraryIsNamed(t *testing.T) {
	wantError(t, loadFrom("/nowhere/libefa.so.1"), "libefa cannot be loaded: /nowhere/libefa.so.1")
	wantError(t, loadFrom("libc.so.6"), "has no efadv_query_device")
}

func TestAHostWithoutEFALoadsNoLibrary(t *testing.T) {
	_, err := Open(Config{Sysfs: t.TempDir(), Devices: []string{"mlx5_0"}})
	equal(t, "error", err, ErrNoDevice)
	maps, err := os.ReadFile("/proc/self/maps")
	must(t, err)
	equal(t, "libibverbs is loaded", strings.Contains(string(maps), "libibverbs"), false)
}

func TestOpenTakesTheCardsThatCanRead(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		p6, old, full := f.P6(), f.WithoutReads(), f.Small()
		full.RefuseRegistration()
		for want, config := range map[string]Config{
			"has no RDMA reads":          {Sysfs: old.Sysfs},
			old.Cards[1] + " cannot":     {Sysfs: old.Sysfs, Devices: old.Cards[1:]},
			"want an EFA NIC":            {Sysfs: p6.Sysfs, Devices: []string{"mlx5_0"}},
			"want a device of this host": {Sysfs: p6.Sysfs, Devices: []string{p6.Cards[0], "efa_9"}},
			"cannot allocate memory":     {Sysfs: full.Sysfs},
		} {
			_, err := Open(config)
			wantError(t, err, want)
			equal(t, "matches ErrNoDevice", errors.Is(err, ErrNoDevice), false)
		}
		wantError(t, Check(old.Cards[0]), "has no RDMA reads")
		must(t, Check(p6.Cards[0]))
		for _, h := range []*efatest.Host{p6, old, full} {
			equal(t, "objects", h.Counters().Live, efatest.Objects{})
		}

		equal(t, "cards", len(start(t, p6).cards), 8)
		equal(t, "named cards", namesOf(start(t, p6, "mlx5_0", p6.Cards[3]+":1").cards), p6.Cards[3])
		p6.Card(p6.Cards[2]).LimitQueuePairs(0)
		n := start(t, p6)
		n.wantWarning("only 7 of 8")
		other := start(t, f.Small())
		mustCopy(t, other.join(n), n.ring(2), other.ring(0))
	})
}

func TestAnEnginesNamesOverrideThePlace(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		n := start(t, f.P6())
		gpu := n.host.GPUs[5]
		near := func(where rdma.Near) []*card {
			cards, _ := n.near(where)
			return cards
		}
		equal(t, "cards without a place", len(near(rdma.Near{})), 8)
		equal(t, "cards of a socket", len(near(rdma.Near{NUMA: new(1)})), 4)
		names := []string{n.cards[2].PCI, n.cards[1].Name + ":1", n.cards[0].Name, n.cards[0].PCI, "mlx5_0"}
		equal(t, "named cards", namesOf(near(rdma.Near{PCI: gpu, Devices: names})), namesOf(n.cards[:3]))
		equal(t, "cards for an unused name", namesOf(near(rdma.Near{PCI: gpu, Devices: []string{"mlx5_0"}})), n.host.Cards[5])
		n.wantWarning(`should be near "mlx5_0"`)
	})
}

func TestOnlyAcceptedRingsStayRegistered(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		n := start(t, f.Small())
		before := n.host.Counters().Live
		equal(t, "the region of other memory", n.Register(newMemory(t)), nil)
		must(t, n.ring(0).region.Close())
		n.host.Card(n.host.Cards[1]).RefuseRegistration()
		equal(t, "the region of a refused ring", n.ring(0).region, nil)
		n.wantWarning("takes the socket")
		equal(t, "objects", n.host.Counters().Live, before)
	})
}

func TestPeersShareHandlesAndLeakNone(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		a, b := start(t, f.Small()), start(t, f.Small())
		sibling := start(t, b.host)
		peers := []reads.Peer{a.meet(b), a.meet(b), a.meet(sibling)}
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		wantError(t, peers[0].Prepare(ended), "canceled")
		a.host.Card(a.host.Cards[0]).RefuseHandles()
		wantError(t, peers[0].Prepare(t.Context()), "ibv_create_ah")
		a.host.Heal()
		must(t, inParallel(peers, func(_ int, p reads.Peer) error { return p.Prepare(t.Context()) }))
		equal(t, "handles made", a.host.Counters().Made.Handles, 4)
		for _, p := range peers {
			equal(t, "handles", a.host.Counters().Live.Handles, 4)
			p.Close()
			p.Close()
			equal(t, "error after Close", p.Prepare(t.Context()), errClosed)
		}

		must(t, b.meet(a).Prepare(t.Context()))
		must(t, inParallel(make([]int, 3), func(int, int) (err error) {
			for range 50 {
				p := a.meet(b)
				err = errors.Join(err, p.Prepare(t.Context()), p.Prove(t.Context()))
				p.Close()
			}
			return err
		}))
		equal(t, "handles", a.host.Counters().Live.Handles, 0)
		equal(t, "entries", len(a.peers)+len(a.remotes), 0)
	})
}

func TestCloseReleasesPeersAndRegions(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		a, b := start(t, f.Small()), start(t, f.Small())
		p := a.join(b)
		from, to := b.ring(0), a.ring(0)
		mustCopy(t, p, from, to)
		must(t, a.Close())
		equal(t, "objects", a.host.Counters().Live, efatest.Objects{})
		equal(t, "error of a read", <-begin(t.Context(), p, from, to), errClosed)
		p.Close()
		must(t, to.region.Close())
	})
}

func TestAProofNeedsEveryCardAndTheRightBytes(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		a, b := start(t, f.Small()), start(t, f.P6())
		p := a.meet(b)
		wantError(t, p.Prove(t.Context()), "no address handle for the peer's NIC")
		must(t, p.Prepare(t.Context()))
		unknown := p.Prove(t.Context())
		wantError(t, unknown, "the peer has no address handle")
		equal(t, "matches ErrStatus", errors.Is(unknown, reads.ErrStatus), true)
		must(t, b.join(a).Prove(t.Context()))
		for _, name := range b.host.Cards {
			equal(t, "bytes into "+name, b.host.Card(name).Counters().BytesInto, tokenBytes)
			b.host.Card(name).FailReads()
			wantError(t, p.Prove(t.Context()), "has failed")
			b.host.Heal()
			must(t, p.Prove(t.Context()))
		}
		b.proofs.memory.Bytes()[0]++
		wantError(t, p.Prove(t.Context()), "has read the token")
	})
}
