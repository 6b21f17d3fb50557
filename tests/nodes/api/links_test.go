package api

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/node"
	"kvferry/tests/support/extent"
)

// awaitLinks waits until a node has count links, all in one state.
func (c *cluster) awaitLinks(n *node.Node, count int, state string) {
	c.Helper()
	c.eventually(fmt.Sprintf("%d links that are %s", count, state), func() bool {
		links := get[status.Node](c, n, "/v1/node").Links
		return len(links) == count && !slices.ContainsFunc(links, func(l status.Link) bool { return l.State != state })
	})
}

func TestANodeWithoutLinksShowsAnIdlePairAsReady(t *testing.T) {
	c := newCluster(t)
	a, b, _, _ := c.pair()
	bare := c.start("c")
	c.awaitMembers()
	c.awaitLinks(a, 1, "idle")
	c.awaitLinks(b, 1, "idle")
	all := get[status.Cluster](c, bare, "/v1/cluster")
	if len(all.Engines) != 2 || len(all.Pairs) != 1 || !all.Pairs[0].Ready || len(ready(get[status.Routes](c, bare, "/v1/routes"))) != 1 {
		t.Fatalf("got %+v", all)
	}
	if l := all.Pairs[0].Links[0]; l.State != "idle" || l.Provider != "tcp" || l.Why == "" || l.LastError != "" {
		t.Errorf("got %+v", l)
	}
	for _, n := range c.nodes {
		if code := c.code(n, "/readyz"); code != http.StatusOK {
			t.Errorf("%s: /readyz: got %d", n.Self(), code)
		}
	}
	c.awaitLinks(bare, 0, "")
}

func TestAllEnginesShowsEnginesToANodeWithoutAny(t *testing.T) {
	c := newCluster(t)
	_, b, _, _ := c.pair()
	bare := c.start("c", func(c *node.Config) { c.Links.AllEngines = true })
	knows := func(engines int) bool {
		s, err := bare.Status(c.ctx)
		c.check(err)
		return len(s.Engines) == engines
	}
	c.eventually("both engines", func() bool { return knows(2) })
	c.decode(b, "later")
	c.eventually("the third engine", func() bool { return knows(3) })
}

// The preflights run back to back, so one may start while the links of the previous one are going idle.
func TestPreflightHoldsLinksOnlyWhileItChecksThem(t *testing.T) {
	extent.Slow(t)
	c := newCluster(t)
	for _, name := range []string{"a", "b", "c", "d"} {
		c.start(name, func(c *node.Config) { c.Links.IdleAfter = time.Hour })
	}
	for range 20 {
		if data := c.preflight(`{"bytes":1}`)["data"]; len(data) != 12 || slices.ContainsFunc(data, func(c status.Check) bool { return !c.OK }) {
			t.Fatalf("got %+v", data)
		}
	}
	for _, n := range c.nodes {
		c.awaitLinks(n, 3, "idle")
		if s := get[status.Node](c, n, "/v1/node"); s.Counters.Fences+s.Counters.RefusedData != 0 {
			t.Errorf("got %+v", s)
		}
	}
}

func TestNegativeLinkLimitsAreRefused(t *testing.T) {
	for field, l := range map[string]node.LinkLimits{
		"IdleAfter": {IdleAfter: -1}, "Handshakes": {Handshakes: -1}, "HandshakeSpacing": {HandshakeSpacing: -1}, "ReportDelay": {ReportDelay: -1},
	} {
		if err := (node.Config{Bind: "127.0.0.1:0", Links: l}).Check(); !strings.HasPrefix(fmt.Sprint(err), "Links."+field+": got -1") {
			t.Errorf("%s: got %v", field, err)
		}
	}
}
