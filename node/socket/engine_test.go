package socket_test

import (
	"reflect"
	"testing"
	"time"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

func TestAnEnginesDescriptionReachesTheNode(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	want := prefillEngine(t)
	c, _ := dial(t, path, want)
	got := take(t, h.engines, "engine")
	copy(want.Memory[0].Bytes(), "written by the engine")
	if b := got.Memory[0].Bytes()[:21]; string(b) != "written by the engine" {
		t.Errorf("the node sees %q in the engine's memory", b)
	}
	g, w := *got.Attachment, want.Attachment
	g.Memory, w.Memory = nil, nil
	if !reflect.DeepEqual(g, w) {
		t.Errorf("got  %+v\nwant %+v", g, w)
	}
	if c.Node != "n1#7" || c.Engine != got.ID().String() {
		t.Errorf("the engine is %q at %q, want %q at n1#7", c.Engine, c.Node, got.ID())
	}
	c.Close()
	take(t, got.detached, "end of the engine")
	got.quiet()
	closeServer(t, s)
}

// The node does not map device memory. It keeps a descriptor until the detached engine is quiet.
func TestMemoryOfADeviceReachesTheNode(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	a := prefillEngine(t)
	pci := "0000:17:00.0"
	device, err := rdma.NewDeviceMemory("gpu", rdma.DMABuf{File: a.Memory[0].File(), Offset: 1 << 20, Addr: 1 << 44, Bytes: a.Memory[0].Len()})
	if err != nil {
		t.Fatal(err)
	}
	device.SetNear(rdma.Near{PCI: pci})
	a.Memory = []*rdma.Memory{device}
	before := descriptors(t)
	c, _ := dial(t, path, a)
	got := take(t, h.engines, "engine")
	m := got.Memory[0]
	d := m.Device()
	if m.Bytes() != nil || d == nil || d.Offset != 1<<20 || d.Addr != 1<<44 || d.Bytes != device.Len() || m.Near().PCI != pci {
		t.Errorf("the node has %+v near %+v", d, m.Near())
	}
	c.Close()
	take(t, got.detached, "end of the engine")
	got.quiet()
	closeServer(t, s)
	if after := descriptors(t); after > before {
		t.Errorf("%d descriptors are open, %d before", after, before)
	}
}

func TestCallsAndNotificationsArriveUnchanged(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	p, notifications := dial(t, path, prefillEngine(t))
	prefill := take(t, h.engines, "engine")
	d, _ := dial(t, path, decodeEngine(t))
	decode := take(t, h.engines, "engine")
	for _, c := range []engine.Call{
		engine.Open{Handle: 1, Room: 77, Length: 40, Hash: "h", Limit: 300 * time.Second},
		engine.Chunk{Handle: 1, Tokens: 16, Pages: []kv.PoolTable{pages(0, 0, 31)}, Layers: 1},
		engine.Chunk{Handle: 1, Tokens: 40, Pages: []kv.PoolTable{pages(0, 16, 3, 2), pages(128, 0, 5, 6, 7)}, Slot: 3, Last: true, Value: "12345"},
		engine.Abort{Handle: 1, Reason: "the client left", Prefill: engine.Prefill{DP: -1}},
	} {
		if err := p.Send(c); err != nil {
			t.Fatal(err)
		}
		if got := take(t, prefill.calls, "call"); !reflect.DeepEqual(got, c) {
			t.Errorf("got  %+v\nwant %+v", got, c)
		}
	}
	for _, c := range []engine.Call{
		engine.Receive{
			Handle: 2, Room: 78, Prefill: engine.Prefill{Instance: "p0", Address: "host:30000", DP: 3}, Length: 40, Prefix: 16,
			Pages: []kv.PoolTable{pages(0, 16, 3, 2)}, Slot: 1, Hash: "h", Limit: time.Second,
		},
		engine.Abort{Handle: 3, Room: 79, Reason: "no room", Prefill: engine.Prefill{Address: "host:1", DP: 0}},
	} {
		if err := d.Send(c); err != nil {
			t.Fatal(err)
		}
		if got := take(t, decode.calls, "call"); !reflect.DeepEqual(got, c) {
			t.Errorf("got  %+v\nwant %+v", got, c)
		}
	}
	for _, w := range []engine.Notice{
		engine.Pair{Prefill: "p0", Decode: "d0", Reasons: []*messages.Reason{{Field: "layers", Component: "k", Prefill: "15", Decode: "16", Text: "15 and 16"}}},
		engine.Granted{Handle: 1, Prefix: 32},
		engine.Failed{Handle: 1, Cause: messages.NewCause(messages.CauseKind_CAUSE_PEER_LOST, "it died", "n2")},
		engine.Quiet{Handle: 1},
		engine.Complete{Handle: 4, Bytes: 99, Value: "\x00\xff", PrefillDPNumber: 3},
	} {
		prefill.notify(w)
		if got := take(t, notifications, "notification"); !reflect.DeepEqual(got, w) {
			t.Errorf("got  %+v\nwant %+v", got, w)
		}
	}
	p.Close()
	d.Close()
	take(t, prefill.detached, "end of prefill")
	take(t, decode.detached, "end of decode")
	prefill.quiet()
	decode.quiet()
	closeServer(t, s)
}
