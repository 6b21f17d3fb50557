package socket_test

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/node/socket/client"
	"kvferry/transport/rdma"
)

func TestMemoryHasOneOwner(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	a := prefillEngine(t)
	first, _ := dial(t, path, a)
	e := take(t, h.engines, "engine")
	b := a
	b.Instance = "p1"
	got := refusal(t, path, b)
	for _, want := range []string{"prefill engine p1", "prefill engine p0", "regions[0]"} {
		if !strings.Contains(got, want) {
			t.Errorf("the refusal does not name %s: %s", want, got)
		}
	}
	first.Close()
	take(t, e.detached, "end of the engine")
	if got := refusal(t, path, b); !strings.Contains(got, "may still touch") {
		t.Errorf("another engine has the memory before it is quiet: %s", got)
	}
	if mapped(t) != 2 {
		t.Error("the memory of an engine that is not quiet is unmapped")
	}
	go func() { // the next engine attaches just before the memory becomes free
		time.Sleep(20 * time.Millisecond)
		e.quiet()
	}()
	second, _ := dial(t, path, b)
	other := take(t, h.engines, "engine")
	second.Close()
	take(t, other.detached, "end of the engine")
	other.quiet()
	closeServer(t, s)
	if mapped(t) != 1 {
		t.Error("the node has the memory mapped after all engines are quiet")
	}
}

// Each export of device memory creates a new file.
func TestMemoryOfADeviceHasOneOwner(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	exported := func() []*rdma.Memory {
		file := prefillEngine(t).Memory[0]
		m, err := rdma.NewDeviceMemory("gpu", rdma.DMABuf{File: file.File(), Addr: 1 << 44, Bytes: file.Len()})
		if err != nil {
			t.Fatal(err)
		}
		return []*rdma.Memory{m}
	}
	a, b := prefillEngine(t), decodeEngine(t)
	a.Memory, b.Memory = exported(), exported()
	c, _ := dial(t, path, a)
	e := take(t, h.engines, "engine")
	if got := refusal(t, path, b); !strings.Contains(got, "memory of prefill engine p0") {
		t.Errorf("refused with %s", got)
	}
	c.Close()
	take(t, e.detached, "end of the engine")
	e.quiet()
	closeServer(t, s)
}

func TestOneMemfdIsOneRegion(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	a := prefillEngine(t)
	layout := *a.Layout
	layout.Engines = []kv.Engine{layout.Engines[0]}
	n := layout.Engines[0].RegionBytes[0]
	layout.Engines[0].RegionBytes = []uint64{n, n}
	a.Layout, a.Memory = &layout, []*rdma.Memory{a.Memory[0], a.Memory[0]}
	if got := refusal(t, path, a); !strings.Contains(got, "regions[1] is the memory of regions[0]") {
		t.Errorf("refused with %s", got)
	}
	closeServer(t, s)
}

// When an engine reattaches, both it and its node learn which pages are still held, and when they become
// free.
func TestPagesOfEarlierRoomsAreHeldUntilTheyAreQuiet(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	a := decodeEngine(t)
	first, _ := dial(t, path, a)
	before := take(t, h.engines, "engine")
	for i := range uint32(4) {
		if err := first.Send(engine.Receive{
			Handle: engine.Handle(10 - i), Room: 100 + uint64(i), Prefill: engine.Prefill{DP: -1}, Length: 40, Prefix: 16, Slot: i,
			Pages: []kv.PoolTable{pages(0, 0, 31, 2*i, 2*i+1), pages(128, 16, 2*i, 2*i+1)}, Hash: "h", Limit: time.Minute,
		}); err != nil {
			t.Fatal(err)
		}
		take(t, before.calls, "call")
	}
	// A chunk from a decode engine adds no pages to a room.
	if err := first.Send(engine.Chunk{Handle: 9, Tokens: 40, Pages: []kv.PoolTable{pages(0, 32, 9, 3)}}); err != nil {
		t.Fatal(err)
	}
	before.notify(engine.Complete{Handle: 10})
	before.notify(engine.Failed{Handle: 8})
	before.notify(engine.Failed{Handle: 7})
	before.notify(engine.Quiet{Handle: 7})
	first.Close()
	take(t, before.detached, "end of the engine")

	second, _ := dial(t, path, a)
	after := take(t, h.engines, "engine")
	held := func(i uint32) []kv.PoolTable { // without the page of the prefix
		return []kv.PoolTable{pages(0, 16, 2*i, 2*i+1), pages(128, 16, 2*i, 2*i+1)}
	}
	if want := []client.Held{{Handle: 9, Pages: held(1)}, {Handle: 8, Pages: held(2)}}; !reflect.DeepEqual(second.Held, want) {
		t.Errorf("the engine got the held rooms %+v, want %+v", second.Held, want)
	}
	if want := []engine.Held{
		{Handle: 9, Pages: append(held(1), pages(engine.SlotsWindow, 0, 1))},
		{Handle: 8, Pages: append(held(2), pages(engine.SlotsWindow, 0, 2))},
	}; !reflect.DeepEqual(after.Held, want) {
		t.Errorf("the node got the held rooms %+v, want %+v", after.Held, want)
	}
	second.Close()
	take(t, after.detached, "end of the engine")
	third, _ := dial(t, path, a)
	last := take(t, h.engines, "engine")
	if !reflect.DeepEqual(last.Held, after.Held) {
		t.Errorf("at the third attachment %+v are held, want %+v", last.Held, after.Held)
	}
	after.quiet()
	before.quiet()
	for _, want := range []engine.Handle{9, 8} {
		if got := take(t, last.calls, "end of a room"); got != (engine.Freed{Handle: want}) {
			t.Errorf("got %+v, want Freed for handle %d", got, want)
		}
	}
	third.Close()
	take(t, last.detached, "end of the engine")
	last.quiet()
	closeServer(t, s)
}

// A card may still write into an exported cache, and a peer into the old ring.
func TestAnExportedCacheAttachesAgainWithANewRingAndKeepsItsPagesHeld(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	a := decodeEngine(t)
	layout := *a.Layout
	layout.Engines = []kv.Engine{layout.Engines[0]}
	layout.Engines[0].RegionBytes = append(slices.Clip(layout.Engines[0].RegionBytes), 8192)
	var exported []*rdma.Memory
	for i, m := range append(slices.Clip(a.Memory), newMemory(t, 8192)) {
		d, err := rdma.NewDeviceMemory("gpu", rdma.DMABuf{File: m.File(), Addr: uint64(i+1) << 40, Bytes: m.Len()})
		if err != nil {
			t.Fatal(err)
		}
		exported = append(exported, d)
	}
	a.Layout, a.SlotBytes, a.Memory = &layout, 4096, append(slices.Clip(exported), newMemory(t, 8192))
	first, _ := dial(t, path, a)
	before := take(t, h.engines, "engine")
	if err := first.Send(engine.Receive{
		Handle: 1, Room: 1, Prefill: engine.Prefill{DP: -1}, Length: 16, Pages: []kv.PoolTable{pages(0, 0, 3), pages(128, 0, 3)}, Hash: "h", Limit: time.Minute,
	}); err != nil {
		t.Fatal(err)
	}
	take(t, before.calls, "call")
	first.Close()
	take(t, before.detached, "end of the engine")
	if got := refusal(t, path, a); !strings.Contains(got, "may still touch") {
		t.Errorf("with the old ring: refused with %s", got)
	}
	a.Memory = append(exported, newMemory(t, 8192))
	second, _ := dial(t, path, a)
	after := take(t, h.engines, "engine")
	if len(second.Held) != 1 || len(after.Held) != 1 {
		t.Errorf("got the held rooms %+v and %+v, want the open one", second.Held, after.Held)
	}
	second.Close()
	take(t, after.detached, "end of the engine")
	after.quiet()
	before.quiet()
	closeServer(t, s)
}
