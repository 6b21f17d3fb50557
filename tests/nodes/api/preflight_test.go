package api

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/node"
	"kvferry/tests/support/efatest"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/tcp"
)

func (c *cluster) scratchMapped() bool {
	maps, err := os.ReadFile("/proc/self/maps")
	c.check(err)
	return strings.Contains(string(maps), "preflight")
}

// preflight returns the checks by kind, and requires that all scratch memory is freed.
func (c *cluster) preflight(body string) map[string][]status.Check {
	c.Helper()
	c.awaitMembers()
	byKind, all := map[string][]status.Check{}, post[status.Check](c, c.nodes[0], "/v1/preflight", body)
	for _, check := range all {
		if byKind[check.Kind] = append(byKind[check.Kind], check); check.Total != len(all) {
			c.Errorf("got %+v among %d checks", check, len(all))
		}
	}
	c.eventually("scratch memory to be freed", func() bool { return !c.scratchMapped() })
	return byKind
}

// startOnEFA starts the nodes a and b, and returns their hosts.
func (c *cluster) startOnEFA(f *efatest.Fabric, providers ...string) map[string]*efatest.Host {
	hosts := map[string]*efatest.Host{"a": f.Small(), "b": f.Small()}
	for name, host := range hosts {
		c.start(name, func(c *node.Config) {
			c.Providers = providers
			c.Verbs.Sysfs = host.Sysfs
		})
	}
	return hosts
}

func TestPreflightFailsIfItsLinksCardsRefuseItsMemory(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		for providers, passes := range map[string]bool{"efa": false, "shm efa": true} {
			c := newCluster(t)
			c.startOnEFA(f, strings.Fields(providers)...)["b"].RefuseRegistration()
			data := c.preflight("")["data"]
			isWrong := func(c status.Check) bool {
				return c.OK != passes || !passes && !strings.Contains(c.Why, "the NICs of b refuse")
			}
			if len(data) != 2 || slices.ContainsFunc(data, isWrong) {
				t.Errorf("%s: got %+v, want OK to be %v in each direction", providers, data, passes)
			}
		}
	})
}

func TestPreflightOverEFAUsesEveryCard(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		c := newCluster(t)
		hosts := c.startOnEFA(f, "efa")
		data := c.preflight("")["data"]
		if len(data) != 2 || slices.ContainsFunc(data, func(c status.Check) bool { return !c.OK || c.Provider != "efa" }) {
			t.Fatalf("got %+v, want a check over efa in each direction", data)
		}
		for _, host := range hosts {
			for _, card := range host.Cards {
				if read := host.Card(card).Counters().BytesInto; uint64(read) < data[0].Bytes/4 {
					t.Errorf("%s has read %d bytes, want about half of %d", card, read, data[0].Bytes)
				}
			}
		}
	})
}

func TestPreflightOfANewCluster(t *testing.T) {
	for _, provider := range []string{"tcp", "shm"} {
		t.Run(provider, func(t *testing.T) {
			c := newCluster(t)
			for _, name := range []string{"a", "b", "c"} {
				c.start(name, func(c *node.Config) { c.Providers = []string{provider} })
			}
			for body, bytes := range map[string]uint64{"": 4 << 20, `{"bytes":1}`: 32 << 10} {
				data := c.preflight(body)["data"]
				if len(data) != 6 || slices.ContainsFunc(data, func(c status.Check) bool { return !c.OK || c.Provider != provider || c.Bytes != bytes }) {
					t.Errorf("got %+v", data)
				}
			}
		})
	}
}

func TestPreflightLeavesEnginesAlone(t *testing.T) {
	c := newCluster(t)
	a, b, p, d := c.pair()
	model := harness.SmallModel()
	model.Components[0].HeadBytes *= 2
	model.Components[1].HeadBytes *= 2
	_, err := b.AttachDecode(c.ctx, c.engine("wide", model))
	c.check(err)
	got := c.preflight("")
	if fit, data := got["fit"], got["data"]; len(fit) != 2 || !fit[0].OK || fit[1].OK || len(data) != 1 || !data[0].OK {
		t.Fatalf("got %+v", got)
	}
	if why := got["fit"][1].Why; !strings.Contains(why, "64") || !strings.Contains(why, "96") {
		t.Errorf("got %q, want the sizes of both components", why)
	}
	for _, m := range c.memory {
		if slices.Max(m.Bytes()) != 0 {
			t.Errorf("the memory of %s was written", m.Name())
		}
	}
	r, err := open(c.ctx, p, d, 1)
	c.check(err)
	c.preflight("")
	c.check(r.finish(c.ctx))
	if fences := get[status.Node](c, a, "/v1/node").Counters.Fences; fences != 0 {
		t.Errorf("got %d fences", fences)
	}
}

// faulty is a provider with one fault.
type faulty struct {
	rdma.Provider
	fault  string
	flip   int // the offset of the byte that the fault "flip" changes
	memory atomic.Pointer[rdma.Memory]
	held   chan rdma.GrantID // gets the revokes that the fault "hold" keeps back
}

func (f *faulty) err(fault string) error {
	if f.fault == fault {
		return errors.New("injected fault")
	}
	return nil
}

func (f *faulty) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	if f.memory.Store(m); m.Name() == "preflight" && f.err("register") != nil {
		return rdma.Descriptor{}, f.err("register")
	}
	return f.Provider.Register(m)
}

func (f *faulty) Grant(g rdma.Grant) error {
	if err := f.err("grant"); err != nil {
		return err
	}
	return f.Provider.Grant(g)
}

func (f *faulty) Post(s rdma.SessionID, writes []*rdma.Write) error {
	if err := f.err("post"); err != nil {
		return err
	}
	return f.Provider.Post(s, writes)
}

func (f *faulty) Revoke(id rdma.GrantID) {
	if f.fault == "hold" {
		f.held <- id
		return
	}
	f.Provider.Revoke(id)
}

func (f *faulty) Poll(ctx context.Context, events []rdma.Event) (int, error) {
	n, err := f.Provider.Poll(ctx, events)
	for _, e := range events[:n] {
		if _, completed := e.(rdma.Completed); completed && f.fault == "slow" {
			time.Sleep(11 * time.Second) // longer than either side of a check waits
		}
		if _, revoked := e.(rdma.Revoked); revoked && f.fault == "flip" {
			f.memory.Load().Bytes()[f.flip] ^= 1
		}
	}
	return n, err
}

// faultyPair starts a prefill and a decode node with the same fault, and returns decode's provider.
func (c *cluster) faultyPair(fault string, flip int) (f *faulty) {
	wrap := func(config *node.Config) {
		p, err := tcp.Listen(tcp.Config{Bind: "127.0.0.1:0"})
		c.check(err)
		f = &faulty{Provider: p, fault: fault, flip: flip, held: make(chan rdma.GrantID, 1)}
		config.Embed.Providers = []rdma.Provider{f}
	}
	c.prefill(c.start("a", wrap), "p")
	c.decode(c.start("b", wrap), "d")
	c.awaitMembers()
	return f
}

func TestPreflightFindsFaults(t *testing.T) {
	for _, tc := range []struct {
		fault string
		flip  int
		want  string
	}{
		{"flip", 5000, "1 in the rows and 0 around them, the first at offset 5000"},
		{"flip", 7, "0 in the rows and 1 around them"},
		{"register", 0, "injected fault"}, {"grant", 0, "injected fault"}, {"post", 0, "injected fault"},
	} {
		t.Run(tc.fault, func(t *testing.T) {
			c := newCluster(t)
			c.faultyPair(tc.fault, tc.flip)
			for range 3 { // a node has two slots for scratch memory, so the third check fails if slots leak
				if data := c.preflight(`{"bytes":100000}`)["data"]; len(data) != 1 || data[0].OK || !strings.Contains(data[0].Why, tc.want) {
					t.Errorf("got %+v, want %q", data, tc.want)
				}
			}
		})
	}
}

func TestPreflightReportsSlowWritesAsTheCause(t *testing.T) {
	extent.Rare(t, "waits for slow writes")
	c := newCluster(t)
	c.faultyPair("slow", 0)
	if data := c.preflight(`{"bytes":1}`)["data"]; len(data) != 1 || !strings.Contains(data[0].Why, "the writes to land") {
		t.Errorf("got %+v", data)
	}
}

func TestScratchStaysMappedWhileItsGrantIsOpen(t *testing.T) {
	c := newCluster(t)
	f := c.faultyPair("hold", 0)
	response := c.request(c.nodes[0], "POST", "/v1/preflight", "", "")
	grant := <-f.held
	response.Body.Close()
	if time.Sleep(300 * time.Millisecond); !c.scratchMapped() {
		t.Fatal("scratch memory was freed under an open grant")
	}
	f.Provider.Revoke(grant)
	c.eventually("scratch memory to be freed", func() bool { return !c.scratchMapped() })
}
