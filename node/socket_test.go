package node

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	decide "kvferry/engine"
	"kvferry/messages"
	"kvferry/node/socket"
	"kvferry/transport/rdma"
)

// Two external engines transfer a request. Prefill names its source pages chunk by chunk, and the
// data arrives in the pages that decode named. The inline value arrives too.
func TestSocketEnginesTransferARequest(t *testing.T) {
	p := startOwn(t, "prefill", messages.Role_ROLE_PREFILL, ownDeployment(3))
	d := startOwn(t, "decode", messages.Role_ROLE_DECODE, ownDeployment(3), p.gossip)
	handOver(t, p, d)
}

// handOver moves a request between two engines that have just started, and compares every row.
func handOver(t *testing.T, p, d *ownEngine) {
	t.Helper()
	for _, e := range []*ownEngine{p, d} {
		if pair := e.pair(t); !pair.Ready {
			t.Fatalf("the engines are not paired: %+v", pair)
		}
	}
	source := []uint32{9, 3, 7}
	target := []uint32{5, 11, 2}
	p.rows(func(layer, page, row int, component string, b []byte) {
		if i := slices.Index(source, uint32(page)); i >= 0 {
			copy(b, fmt.Sprintf("%s layer %d token %2d........", component, layer, 4*i+row))
		}
	})
	limit := 20 * time.Second
	_ = p.Send(decide.Open{Handle: 1, Room: 77, Length: 10, Hash: "same", Limit: limit})
	_ = d.Send(decide.Receive{Handle: 2, Room: 77, Prefill: decide.Prefill{Address: "prefill:8998", DP: -1}, Length: 10, Pages: table(0, target...), Hash: "same", Limit: limit})
	if w := p.next(t); w != (decide.Granted{Handle: 1}) {
		t.Fatalf("prefill got %#v, want granted", w)
	}
	_ = p.Send(decide.Chunk{Handle: 1, Tokens: 4, Pages: table(0, source[0])})
	_ = p.Send(decide.Chunk{Handle: 1, Tokens: 10, Pages: table(4, source[1:]...), Last: true, Value: "by value"})
	if w, ok := d.next(t).(decide.Complete); !ok || w.Handle != 2 || w.Value != "by value" || w.Bytes != 10*2*3*32 {
		t.Fatalf("decode got %#v, want complete with the value", w)
	}
	if w, ok := p.next(t).(decide.Complete); !ok || w.Handle != 1 {
		t.Fatalf("prefill got %#v, want complete", w)
	}
	d.rows(func(layer, page, row int, component string, b []byte) {
		want := make([]byte, 32)
		if i := slices.Index(target, uint32(page)); i >= 0 && 4*i+row < 10 {
			copy(want, fmt.Sprintf("%s layer %d token %2d........", component, layer, 4*i+row))
		}
		if !bytes.Equal(b, want) {
			t.Errorf("page %d row %d of %s layer %d is %q, want %q", page, row, component, layer, b, want)
		}
	})
}

// Some routers contact decode only after prefill has responded. Decode need not wait for the router:
// it gets an Offered notice when prefill opens the room, and can request the room immediately.
func TestDecodeIsOfferedARoomThatPrefillOpens(t *testing.T) {
	p := startOwn(t, "prefill", messages.Role_ROLE_PREFILL, ownDeployment(1))
	d := startOwn(t, "decode", messages.Role_ROLE_DECODE, ownDeployment(1), p.gossip)
	p.pair(t)
	d.pair(t)
	limit := 20 * time.Second
	_ = p.Send(decide.Open{Handle: 1, Room: 9, Length: 4, Hash: "h", Limit: limit})
	_ = p.Send(decide.Chunk{Handle: 1, Tokens: 4, Pages: table(0, 3), Last: true, Value: "by value"})
	var o decide.Offered
	select {
	case w := <-d.c:
		o, _ = w.(decide.Offered)
	case <-time.After(limit):
	}
	if o.Room != 9 || o.By.Instance != "prefill" || o.Length != 4 || o.Hash != "h" {
		t.Fatalf("decode got %+v, want room 9 of prefill, 4 tokens and the hash", o)
	}
	_ = d.Send(decide.Receive{Handle: 1, Room: o.Room, Prefill: decide.Prefill{Instance: o.By.Instance, DP: o.By.Rank.DP}, Length: o.Length, Pages: table(0, 1), Hash: o.Hash, Limit: limit})
	if w, ok := d.next(t).(decide.Complete); !ok || w.Value != "by value" {
		t.Errorf("decode got %#v, want complete", w)
	}
}

// If two different prompts get the same room number, the room fails before any data moves.
func TestAnotherPromptIsRefusedBeforeAByteMoves(t *testing.T) {
	p := startOwn(t, "prefill", messages.Role_ROLE_PREFILL, ownDeployment(1))
	d := startOwn(t, "decode", messages.Role_ROLE_DECODE, ownDeployment(1), p.gossip)
	p.pair(t)
	d.pair(t)
	limit := 20 * time.Second
	for i, tc := range []struct {
		length uint64
		hash   string
		want   string
	}{{10, "other", "hash"}, {9, "same", "9 tokens at prefill, 10 at decode"}} {
		h, room := decide.Handle(10+i), uint64(100+i)
		_ = d.Send(decide.Receive{Handle: h, Room: room, Prefill: decide.Prefill{DP: -1}, Length: 10, Pages: table(0, 1, 2, 3), Hash: "same", Limit: limit})
		_ = p.Send(decide.Open{Handle: h, Room: room, Length: tc.length, Hash: tc.hash, Limit: limit})
		for _, e := range []*ownEngine{d, p} {
			if w, ok := e.next(t).(decide.Failed); !ok || !strings.Contains(w.Cause.GetText(), tc.want) || w.Cause.GetKind() != messages.CauseKind_CAUSE_PROMPT_DIFFERS {
				t.Errorf("%s got %#v, want a failure with %q", e.Engine, w, tc.want)
			}
			if w := e.next(t); w != (decide.Quiet{Handle: h}) {
				t.Errorf("%s got %#v, want quiet", e.Engine, w)
			}
		}
	}
	d.rows(func(_, page, _ int, _ string, b []byte) {
		if !bytes.Equal(b, make([]byte, 32)) {
			t.Errorf("page %d has %q, want nothing", page, b)
		}
	})
}

// Incompatible engines get the reason when they try to pair. Each request fails with the same
// reason.
func TestIncompatibleEnginesGetTheReason(t *testing.T) {
	p := startOwn(t, "prefill", messages.Role_ROLE_PREFILL, ownDeployment(3))
	d := startOwn(t, "decode", messages.Role_ROLE_DECODE, ownDeployment(2), p.gossip)
	for _, e := range []*ownEngine{p, d} {
		if w := e.pair(t); w.Ready || len(w.Reasons) == 0 || !strings.Contains(w.Reasons[0].GetText(), "layers") {
			t.Errorf("%s got %+v, want a layer mismatch", e.Engine, w)
		}
	}
	limit := 60 * time.Second
	_ = p.Send(decide.Open{Handle: 1, Room: 5, Length: 4, Hash: "h", Limit: limit})
	_ = d.Send(decide.Receive{Handle: 1, Room: 5, Prefill: decide.Prefill{Address: "prefill:8998", DP: -1}, Length: 4, Pages: table(0, 1), Hash: "h", Limit: limit})
	for _, e := range []*ownEngine{d, p} {
		if w, ok := e.next(t).(decide.Failed); !ok || !strings.Contains(w.Cause.GetText(), "layers") {
			t.Errorf("%s got %#v, want a layer mismatch", e.Engine, w)
		}
		if w := e.next(t); w != (decide.Quiet{Handle: 1}) {
			t.Errorf("%s got %#v, want quiet", e.Engine, w)
		}
	}
}

// If the prefill side of a request is refused, the decode side fails without waiting for its limit.
// This holds whichever side opens first, and whether or not decode knows the prefill address.
func TestDecodeFailsPromptlyIfPrefillIsRefused(t *testing.T) {
	p := startOwn(t, "prefill", messages.Role_ROLE_PREFILL, ownDeployment(1))
	d := startOwn(t, "decode", messages.Role_ROLE_DECODE, ownDeployment(1), p.gossip)
	p.pair(t)
	d.pair(t)
	limit := 60 * time.Second
	for i, tc := range []struct {
		address string
		first   *ownEngine
		limit   time.Duration // the prefill side's limit
	}{{"prefill:8998", p, limit}, {"prefill:8998", d, limit}, {"", p, limit}, {"", d, limit}, {"", d, 0}} {
		h, room := decide.Handle(10+i), uint64(100+i)
		open := func(e *ownEngine) {
			if e == p { // invalid: the hash is missing, and in one case the limit too
				_ = p.Send(decide.Open{Handle: h, Room: room, Length: 4, Limit: tc.limit})
				return
			}
			_ = d.Send(decide.Receive{Handle: h, Room: room, Prefill: decide.Prefill{Address: tc.address, DP: -1}, Length: 4, Pages: table(0, 1), Hash: "h", Limit: limit})
		}
		open(tc.first)
		time.Sleep(100 * time.Millisecond) // let the first call arrive first
		open(map[bool]*ownEngine{true: d, false: p}[tc.first == p])
		want := "hash is missing"
		if tc.limit == 0 {
			want = "limit is 0s"
		}
		for _, e := range []*ownEngine{p, d} {
			if w, ok := e.next(t).(decide.Failed); !ok || !strings.Contains(w.Cause.GetText(), want) {
				t.Errorf("%d: %s got %#v, want a failure with %q", i, e.Engine, w, want)
			}
			if w := e.next(t); w != (decide.Quiet{Handle: h}) {
				t.Errorf("%d: %s got %#v, want quiet", i, e.Engine, w)
			}
		}
	}
}

// If an engine's actor fails, the node closes the engine's connection so that the engine can attach
// again. Otherwise its rooms would hang.
func TestAnEngineWhoseActorFailsIsDetached(t *testing.T) {
	n, err := Start(t.Context(), Config{Name: "n", Bind: "127.0.0.1:0", Log: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close(context.Background())
	d := ownDeployment(1)
	layout, _ := d.Instance(8)
	memory, err := rdma.NewMemory("m", layout.Engines[0].RegionBytes[0])
	if err != nil {
		t.Fatal(err)
	}
	received := inbox{make(chan decide.Notice, 16)}
	e, err := host{n}.Attach(t.Context(), &socket.Attachment{
		Role: messages.Role_ROLE_DECODE, Instance: "d", Layout: layout, Memory: []*rdma.Memory{memory},
	}, received.notify)
	if err != nil {
		t.Fatal(err)
	}
	n.env.System.Root.Stop(e.(*attached).pid)
	if w, ok := received.next(t).(decide.Broken); !ok {
		t.Errorf("the engine got %#v, want Broken", w)
	}
	quiet := make(chan bool)
	e.Detach("the test is over", func() { close(quiet) })
	<-quiet
	_ = memory.Close()
}
