package pairing

import (
	"fmt"
	"sort"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// described returns an engine description with the given number of layers.
func described(n, layers int) *messages.EngineDescription {
	d := small(Described{
		DP: 1, PP: 1, CP: 1, TP: 1, Role: messages.Role_ROLE_DECODE,
		Engine: messages.Engine{Instance: fmt.Sprintf("i%03d", n), Rank: kv.Rank{}, Incarnation: 1},
	}, 4, 4, 1<<20)
	for layer := 2; layer < layers; layer++ {
		d.Kv.Shards[0].Layers = append(d.Kv.Shards[0].Layers, kv.LayerTensor{Layer: layer, Offset: uint64(layer) << 10, Pages: 8})
	}
	return Describe(d)
}

// catalogOf returns the catalog parts of a node with these engines.
func catalogOf(t *testing.T, engines ...*messages.EngineDescription) []*messages.Catalog {
	t.Helper()
	a, b := messages.Node{Name: "a", Incarnation: 1}, messages.Node{Name: "b", Incarnation: 1}
	from := NewDirectory(DirectoryConfig{Self: a})
	for _, d := range engines {
		for _, e := range from.Step(epoch, Attach{Description: d}) {
			if r, ok := e.(Refused); ok {
				t.Fatal(r.Err)
			}
		}
	}
	var parts []*messages.Catalog
	for _, e := range from.Step(epoch, LinkUp{Node: b, Address: "b:1", Generation: rdma.Generation{Number: 1}}) {
		if c, ok := e.(SendTo).Body.(*messages.Catalog); ok {
			parts = append(parts, c)
		}
	}
	return parts
}

// Even a full catalog part fits a 256 KiB remoting message, envelope included.
func TestEveryCatalogPartFitsTheMessageLimit(t *testing.T) {
	const most = 256 << 10
	var engines []*messages.EngineDescription
	room := Limits{}.Resolve().PartBytes - partHeader
	for n := 0; ; n++ {
		layers := sort.Search(16000, func(n int) bool { return partSize(described(0, n+3)) > room }) + 2
		d := described(n, layers)
		if partSize(d) > room {
			break
		}
		engines, room = append(engines, d), room-partSize(d)
	}
	engines = append(engines, described(len(engines), 900))
	parts := catalogOf(t, engines...)
	if len(parts) != 2 || room > 256 {
		t.Fatalf("%d parts, %d bytes are left in the first, want it full", len(parts), room)
	}
	node := &messages.NodeRef{Name: strings.Repeat("n", 64), Incarnation: 1 << 63}
	for _, part := range parts {
		size := proto.Size(&messages.Envelope{From: node, To: node, Version: 1, Number: 1 << 63, Body: &messages.Envelope_Catalog{Catalog: part}})
		if t.Logf("a message of %d bytes", size); size > most {
			t.Errorf("a part is a message of %d bytes, want at most %d", size, most)
		}
	}
}

// While a catalog of 40 engines arrives in parts, the receiver sees either none or all of
// them. If one engine's description is incomplete, the receiver refuses that version with
// a reason. It still accepts the next version.
func TestACatalogIsAppliedWholeOrNotAtAll(t *testing.T) {
	a, b := messages.Node{Name: "a", Incarnation: 1}, messages.Node{Name: "b", Incarnation: 1}
	to := NewDirectory(DirectoryConfig{Self: b})
	var engines []*messages.EngineDescription
	for n := range 40 {
		engines = append(engines, described(n, 900))
	}
	parts := catalogOf(t, engines...)
	if len(parts) < 2 {
		t.Fatalf("%d parts, want several", len(parts))
	}
	refused := func(effects []DirectoryEffect) string {
		for _, e := range effects {
			if s, ok := e.(SendTo); ok {
				if ack, ok := s.Body.(*messages.CatalogAck); ok {
					return ack.Refused
				}
			}
		}
		return ""
	}
	spoilt := proto.Clone(parts[0]).(*messages.Catalog)
	spoilt.Engines[0].Shards = nil
	spoilt.Engines[0].Model = nil
	for i, part := range parts {
		if i == 0 {
			part = spoilt
		}
		if why := refused(to.Step(epoch, CatalogReceived{From: a, Catalog: part})); (why != "") != (i == len(parts)-1) {
			t.Errorf("after part %d it was refused with %q, want a reason after the last", i, why)
		}
		if n := len(to.Engines()); n != 0 {
			t.Errorf("%d engines of a refused catalog are known, want 0", n)
		}
	}
	for i, part := range parts {
		part.Version++
		if n := len(to.Engines()); n != 0 {
			t.Errorf("%d engines are known before part %d", n, i)
		}
		to.Step(epoch, CatalogReceived{From: a, Catalog: part})
	}
	if n := len(to.Engines()); n != 40 {
		t.Errorf("%d engines are known, want 40", n)
	}
}

// A readiness report fits one message even if the deployments differ in thousands of
// layers.
func TestAReadinessReportFitsTheMessageLimit(t *testing.T) {
	const layers, most = 4000, 252 << 10
	side := func(instance string, role messages.Role, first int) *messages.EngineDescription {
		d := Described{DP: 1, PP: 1, CP: 1, TP: 1, Role: role, Engine: messages.Engine{Instance: instance, Incarnation: 1}}
		d = small(d, 4, 4, 1<<24)
		shard := d.Kv.Shards[0]
		d.Model.Components, d.Kv.Shards = nil, nil
		for n := range 4 {
			name := fmt.Sprint("k", n)
			var all []int
			shard.Component, shard.Layers = name, nil
			for layer := range layers {
				if all = append(all, layer); layer%2 == first {
					shard.Layers = append(shard.Layers, kv.LayerTensor{Layer: layer, Offset: uint64(n*layers+layer) << 10, Pages: 1})
				}
			}
			d.Model.Components = append(d.Model.Components, kv.Component{Name: name, Kind: kv.Paged, Layers: all, Heads: 4, HeadBytes: 16, DType: kv.BF16})
			d.Kv.Shards = append(d.Kv.Shards, shard)
		}
		return Describe(d)
	}
	a, b := messages.Node{Name: "a", Incarnation: 1}, messages.Node{Name: "b", Incarnation: 1}
	d := NewDirectory(DirectoryConfig{Self: a})
	d.Step(epoch, LinkUp{Node: b, Address: "b:1", Generation: rdma.Generation{Number: 1}})
	effects := d.Step(epoch, Attach{Description: side("d", messages.Role_ROLE_DECODE, 0)})
	effects = append(effects, d.Step(epoch, CatalogReceived{From: b, Catalog: &messages.Catalog{
		Version: 1, Parts: 1, Engines: []*messages.EngineDescription{side("p", messages.Role_ROLE_PREFILL, 1)},
	}})...)
	sent := 0
	for _, e := range effects {
		switch e := e.(type) {
		case Refused:
			t.Fatal(e.Err)
		case Ignored:
			t.Fatalf("%+v", e)
		case SendTo:
			if w, ok := e.Body.(*messages.Readiness); ok {
				sent++
				size := proto.Size(w)
				if t.Logf("%d reasons, %d bytes", len(w.Reasons), size); size > most || len(w.Reasons) == 0 {
					t.Errorf("a report of %d reasons has %d bytes, want at most %d", len(w.Reasons), size, most)
				}
			}
		}
	}
	if sent == 0 {
		t.Error("nothing was sent")
	}
}

func TestAPeersLongRefusalDoesNotEnlargeReadinessReports(t *testing.T) {
	w := newHarness()
	script(t, w, idlePair)
	p := w.nodes["p"]
	p.deliver(w.nodes["d"].id, &messages.CatalogAck{Version: p.dir.version, Refused: strings.Repeat("x", partBytesMost)})
	script(t, w, "run 1ms")
	report := p.dir.pairs[pairName{"P", "D"}].report
	if size := proto.Size(report); report.GetReady() || size > 2*maxReasonText {
		t.Errorf("got a report of %d bytes with ready %t, want a short one with the refusal", size, report.GetReady())
	}
}
