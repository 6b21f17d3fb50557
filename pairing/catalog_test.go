package pairing

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// A large catalog is split into parts within the size limit. It is applied when all parts
// have arrived, in any order.
func TestALargeCatalogIsSentInParts(t *testing.T) {
	limits := Limits{PartBytes: 1024}
	a, b := messages.Node{Name: "a", Incarnation: 1}, messages.Node{Name: "b", Incarnation: 1}
	from := NewDirectory(DirectoryConfig{Self: a, Limits: limits})
	const engines = 20
	for i := range engines {
		d := Described{
			DP: 1, PP: 1, CP: 1, TP: 1, Role: messages.Role_ROLE_DECODE,
			Engine: messages.Engine{Instance: fmt.Sprintf("i%02d", i), Rank: kv.Rank{}, Incarnation: 1},
		}
		from.Step(epoch, Attach{Description: Describe(small(d, 4, 4, 1<<20))})
	}
	var parts []*messages.Catalog
	for _, e := range from.Step(epoch, LinkUp{Node: b, Address: "b:1", Generation: rdma.Generation{Number: 1}}) {
		if c, ok := e.(SendTo).Body.(*messages.Catalog); ok {
			parts = append(parts, c)
		}
	}
	if len(parts) < 2 {
		t.Fatalf("%d parts, want several", len(parts))
	}
	to := NewDirectory(DirectoryConfig{Self: b, Limits: limits})
	for i := len(parts) - 1; i >= 0; i-- {
		if size := proto.Size(parts[i]); size > limits.PartBytes {
			t.Errorf("part %d has %d bytes, want at most %d", i, size, limits.PartBytes)
		}
		if n := len(to.Engines()); n != 0 {
			t.Fatalf("%d engines are known before part %d came, want 0", n, i)
		}
		to.Step(epoch, CatalogReceived{From: a, Catalog: parts[i]})
	}
	if n := len(to.Engines()); n != engines {
		t.Errorf("%d engines are known, want %d", n, engines)
	}
}

// Attach refuses an engine that does not fit into a part or into the catalog.
func TestAttachRefusesEnginesBeyondTheLimits(t *testing.T) {
	d := NewDirectory(DirectoryConfig{Self: messages.Node{Name: "a", Incarnation: 1}, Limits: Limits{PartBytes: 512, Engines: 1}})
	attach := func(instance string, layers int) error {
		e := Described{
			DP: 1, PP: 1, CP: 1, TP: 1, Role: messages.Role_ROLE_DECODE,
			Engine: messages.Engine{Instance: instance, Incarnation: 1},
		}
		e = small(e, 4, 4, 1<<20)
		for i := 2; i < layers; i++ {
			e.Kv.Shards[0].Layers = append(e.Kv.Shards[0].Layers, kv.LayerTensor{Layer: i, Offset: 1 << 19, Pages: 8})
		}
		for _, ef := range d.Step(epoch, Attach{Description: Describe(e)}) {
			if r, ok := ef.(Refused); ok {
				return r.Err
			}
		}
		return nil
	}
	if err := attach("large", 100); err == nil {
		t.Error("a description beyond one part was attached")
	}
	if err := attach("one", 2); err != nil {
		t.Error(err)
	}
	if err := attach("two", 2); err == nil {
		t.Error("one engine more than the limit was attached")
	}
}

// A node that has lost a link no longer has the peer's catalog. A stale acknowledgement
// must not stop its resends, because they show the peer that the catalog is missing.
func TestAnOldAcknowledgementDoesNotHideThatACatalogIsMissing(t *testing.T) {
	a, b := messages.Node{Name: "a", Incarnation: 1}, messages.Node{Name: "b", Incarnation: 1}
	d, now := NewDirectory(DirectoryConfig{Self: a}), epoch
	sent := func(effects []DirectoryEffect) (have []uint64) {
		for _, e := range effects {
			if c, ok := e.(SendTo).Body.(*messages.Catalog); ok {
				have = append(have, c.GetHave())
			}
		}
		return have
	}
	first := d.Step(now, LinkUp{Node: b, Address: "b:1", Generation: rdma.Generation{Number: 2}})
	version := first[0].(SendTo).Body.(*messages.Catalog).GetVersion()
	d.Step(now, CatalogAcked{From: b, Ack: &messages.CatalogAck{Version: version}})
	for range 3 {
		if now = d.Deadline(); now.IsZero() {
			t.Fatal("resends stopped, but the catalog of b never came")
		}
		if got := sent(d.Step(now, Tick{})); len(got) != 1 || got[0] != 0 {
			t.Fatalf("sent %v, want one catalog with Have = 0", got)
		}
	}
	d.Step(now, CatalogReceived{From: b, Catalog: &messages.Catalog{Version: 7, Parts: 1, Have: version}})
	if at := d.Deadline(); !at.IsZero() {
		t.Errorf("something is due at %v, although both catalogs are delivered", at)
	}
}

// The version and the sequence are shared by all peers, so one faulty peer could disturb the others.
func TestAHugeAcknowledgedNumberDoesNotBlockUpdatesToOtherPeers(t *testing.T) {
	for _, number := range []uint64{1 << 40, versionMost, versionMost + 1, 1<<64 - 3, 1<<64 - 2, 1<<64 - 1} {
		for _, ack := range []any{&messages.CatalogAck{Version: number}, &messages.ReadinessAck{Prefill: "P", Decode: "X", Sequence: number}} {
			w := newHarness()
			script(t, w, "start p 1; start d 1; start x 1; meet p d x; run 20ms")
			script(t, w, "attach p prefill P 0 of 1 #11; attach d decode D 0 of 1 #21; attach x decode X 0 of 1 #31; run 1s")
			p, d := w.nodes["p"], w.nodes["d"]
			p.deliver(w.nodes["x"].id, ack)
			for incarnation := 12; incarnation < 15; incarnation++ {
				script(t, w, "run 1s; detach p P 0 %d; run 1s", incarnation-1)
				if d.ready["P+D"] {
					t.Fatalf("after %T %v: d does not learn that p's engine was detached", ack, ack)
				}
				if script(t, w, "attach p prefill P 0 of 1 #%d; run 1s", incarnation); !d.ready["P+D"] || !p.ready["P+D"] {
					t.Fatalf("after %T %v: p's new engine does not pair with d", ack, ack)
				}
			}
		}
	}
}

// Instances that restart under new names, as pods do, leave one stored report behind for each name.
func TestAnyNumberOfInstanceNamesCanPairOneAfterAnother(t *testing.T) {
	for _, renamed := range []struct{ node, role, pair string }{{"p", "prefill", "%s+D"}, {"d", "decode", "P+%s"}} {
		w := newHarness()
		script(t, w, idlePair)
		p, d := w.nodes["p"], w.nodes["d"]
		p.dir.c.Limits.Words, d.dir.c.Limits.Words = 3, 3
		for i := range 10 {
			name := fmt.Sprint("X", i)
			script(t, w, "attach %s %s %s 0 of 1 #%d; run 5s", renamed.node, renamed.role, name, 100+i)
			for _, pair := range []string{fmt.Sprintf(renamed.pair, name), "P+D"} {
				if !p.ready[pair] || !d.ready[pair] {
					t.Fatalf("after %s %s attached: got %s not ready, want it ready at both nodes", renamed.role, name, pair)
				}
			}
			script(t, w, "detach %s %s 0 %d; run 5s", renamed.node, name, 100+i)
		}
	}
}
