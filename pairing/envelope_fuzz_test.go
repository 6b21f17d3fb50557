package pairing

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// garbled returns three connected nodes. p and d have one engine each and are paired. The
// test sends garbage from x.
func garbled() (w *harness, p, d, x *node) {
	w = newHarness()
	w.liar = "x"
	for n, name := range []string{"p", "d", "x"} {
		w.start(name, uint64(n+1), name+":1")
	}
	p, d, x = w.nodes["p"], w.nodes["d"], w.nodes["x"]
	p.stepDirectory(Attach{Description: alone("p", messages.Role_ROLE_PREFILL, 1)})
	d.stepDirectory(Attach{Description: alone("d", messages.Role_ROLE_DECODE, 1)})
	for _, a := range w.nodes {
		for _, b := range w.nodes {
			if a != b {
				w.meet(a, b)
			}
		}
	}
	w.run(time.Second)
	return w, p, d, x
}

// alone describes the engine of a single-rank instance.
func alone(instance string, role messages.Role, incarnation uint64) *messages.EngineDescription {
	return Describe(small(Described{
		DP: 1, PP: 1, CP: 1, TP: 1, Role: role, Engine: messages.Engine{Instance: instance, Incarnation: incarnation},
	}, 4, 4, 1<<20))
}

// FuzzEnvelopes sends arbitrary envelopes from a connected node to a node that is paired
// with a third. Only the sender's own link may suffer: the other two nodes must stay
// paired and keep exchanging messages.
func FuzzEnvelopes(f *testing.F) {
	same, other, half := alone("d", messages.Role_ROLE_DECODE, 7), alone("x", messages.Role_ROLE_DECODE, 7), alone("d", messages.Role_ROLE_DECODE, 7)
	half.TpSize, half.Engine.Tp = 2, 1
	sick := alone("x", messages.Role_ROLE_PREFILL, 7)
	sick.Shards[0].PageStride = 1 << 63
	hash := make([]byte, len(messages.RosterHash{}))
	for n, body := range []any{
		&messages.Hello{Cluster: "test", Generation: 1 << 63, Nonce: 1, NumberAbove: 1<<64 - 1, NumberSeen: 1<<64 - 1, VersionMin: 1, VersionMax: 9},
		&messages.HelloAck{Generation: messages.GenerationWire(rdma.Generation{Number: 1 << 63}), NumberSeen: 1<<64 - 1},
		&messages.Ping{NumberSeen: 1<<64 - 1, Sequence: 1 << 63}, &messages.Pong{Sequence: 1<<64 - 1}, &messages.Bye{}, &messages.ByeAck{},
		&messages.NotFit{Number: 3, Field: "version"}, &messages.CatalogAck{Version: 1<<64 - 1}, &messages.CatalogAck{Version: 1, Refused: "no"},
		&messages.Catalog{Version: 1<<64 - 1, Parts: 1, Engines: []*messages.EngineDescription{same, other}},
		&messages.Catalog{Version: 9, Parts: 1, Engines: []*messages.EngineDescription{half}},
		&messages.Catalog{Version: 9, Parts: 1, Engines: []*messages.EngineDescription{sick}},
		&messages.Catalog{Version: 1 << 63, Part: 1 << 31, Parts: 1<<32 - 1},
		&messages.Readiness{Prefill: "p", Decode: "d", Sequence: 1<<64 - 1, PrefillRoster: hash, DecodeRoster: hash, Ready: true},
		&messages.Readiness{Prefill: "p", Decode: "d", Sequence: 1, Reasons: []*messages.Reason{{Field: "no"}}},
		&messages.ReadinessAck{Prefill: "p", Decode: "d", Sequence: 1<<64 - 1},
		messages.NewRoom(messages.RoomID{Room: 1}, messages.Engine{Instance: "x"}, messages.Engine{Instance: "p"}, &messages.Landed{}),
	} {
		e := &messages.Envelope{From: &messages.NodeRef{Name: "d", Incarnation: 2}, To: &messages.NodeRef{Name: "p", Incarnation: 1}, Number: 1<<64 - 1}
		wrap(e, body)
		b, err := proto.Marshal(e)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b, uint8(n))
		f.Add(b, uint8(4))
	}
	f.Fuzz(func(t *testing.T, b []byte, how uint8) {
		e := &messages.Envelope{}
		if proto.Unmarshal(b, e) != nil {
			return
		}
		w, p, d, x := garbled()
		for range 1 + how%3 {
			e := proto.Clone(e).(*messages.Envelope)
			e.From = x.id.Ref() // remoting ensures that From names the connected node
			if how&4 == 0 {
				x.numbers[p.id]++
				e.To, e.Number, e.Version = p.id.Ref(), x.numbers[p.id], messages.ProtocolVersion
			}
			w.arrive(flight{from: "x", to: "p", address: p.address, e: e})
			w.run(300 * time.Millisecond)
			if !p.ready["p+d"] || !d.ready["p+d"] {
				t.Fatalf("p and d are not paired any more after %v", e)
			}
		}
		p.submit(d.id)
		d.submit(p.id)
		w.run(5 * time.Second)
		switch {
		case w.bad != "":
			t.Fatalf("%v\n%s", e, w.bad)
		case !p.ready["p+d"] || !d.ready["p+d"]:
			t.Fatalf("p and d are not paired any more, seconds after %v", e)
		case p.received[d.id] != 1 || d.received[p.id] != 1:
			t.Fatalf("p and d do not receive each other's messages after %v", e)
		}
	})
}
