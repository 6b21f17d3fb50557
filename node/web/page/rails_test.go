package page_test

import (
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/node"
	"kvferry/tests/support/browser"
	"kvferry/tests/support/incident"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/tcp"
	"kvferry/transport/rdma/verbs"
)

// railedTCP reports invented rails for each session, from its start to its fence.
type railedTCP struct {
	rdma.Provider
	rails verbs.Rails
	up    sync.Map
}

func (p *railedTCP) Connect(c rdma.Connection) error {
	p.up.Store(c.Session, true)
	return p.Provider.Connect(c)
}

func (p *railedTCP) Fence(id rdma.SessionID) {
	p.up.Delete(id)
	p.Provider.Fence(id)
}

func (p *railedTCP) Rails() map[string]verbs.Rails {
	all := map[string]verbs.Rails{}
	for id := range p.up.Range {
		all[id.(rdma.SessionID).Peer] = p.rails
	}
	return all
}

func (p *railedTCP) FarBytes() uint64 { return 5 }

func TestPageShowsTheRailsOfAnIdleLink(t *testing.T) {
	browser.Find(t)
	c := incident.New(t)
	start := func(name string, rails verbs.Rails) *node.Node {
		p, err := tcp.Listen(tcp.Config{Bind: "127.0.0.1:0"})
		if err != nil {
			t.Fatal(err)
		}
		return c.Start(name, func(c *node.Config) {
			c.Providers, c.Embed.Providers, c.Links.IdleAfter = nil, []rdma.Provider{&railedTCP{Provider: p, rails: rails}}, 3*time.Second
		})
	}
	whole := []verbs.Rail{{Name: "mlx5_0:1", Works: true}, {Name: "mlx5_1:1", Works: true}, {Name: "mlx5_2:1"}}
	broken := []verbs.Rail{whole[0], {Name: "mlx5_1:1", Why: "its state is <b>DOWN</b>"}, {Name: "mlx5_2:1", Works: true}}
	far := []verbs.Far{{Port: "mlx5_0:1", Remote: true, Bytes: 3 << 30, Last: time.Now()}}
	prefill := c.Attach(start("gpu-1", verbs.Rails{Local: whole, Remote: broken, Far: far, Switchless: []string{"0001:00:00.0"}}), "prefill", "prefill-a", 1)
	decode := c.Attach(start("gpu-2", verbs.Rails{Local: broken, Remote: whole}), "decode", "decode-a", 1)
	c.Pair(prefill, decode)
	c.Complete(prefill, decode, 1, "").Free()
	time.Sleep(5 * time.Second) // the link goes idle while nothing asks for the status

	p := open(t, urlOf(decode.Node))
	p.WaitText("#pairs", "2 of 3", "mlx5_1:1 of gpu-2 does not reach gpu-1: its state is <b>DOWN</b>", "still trying mlx5_2:1 of gpu-1",
		"far NIC: mlx5_0:1 of gpu-2 carried 3", "of a GPU", "the link is idle", "no NIC of gpu-1 shares a PCIe switch with GPU 0001:00:00.0: "+status.SwitchAdvice)
	p.audit("rails")
	scrape := httptest.NewRecorder()
	decode.Node.Metrics().ServeHTTP(scrape, httptest.NewRequest("GET", "/metrics", nil))
	for _, want := range []string{`kvferry_rail_links{port="mlx5_1:1",state="failed"} 1`, "kvferry_far_bytes_total 5"} {
		if !strings.Contains(scrape.Body.String(), want) {
			t.Errorf("the metrics lack %s", want)
		}
	}
}
