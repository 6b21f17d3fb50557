package embedding

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kvferry/node"
	"kvferry/node/nodetest"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// pairOn starts a pair with own pages on a data network with faults. wrap, if set, wraps decode's provider.
func pairOn(t *testing.T, c *nodetest.Cluster, faults mem.Config, wrap func(rdma.Provider) rdma.Provider) *pair {
	data, err := mem.NewNetwork(faults)
	check(t, err)
	a, b := c.Config(), c.Config()
	a.Embed.Providers[0], b.Embed.Providers[0] = data.Provider("a"), data.Provider("b")
	if wrap != nil {
		b.Embed.Providers[0] = wrap(b.Embed.Providers[0])
	}
	x := &pair{Cluster: c, own: true}
	x.p, err = c.Start(a).AttachPrefill(t.Context(), small(true))
	check(t, err)
	x.d, err = c.Start(b).AttachDecode(t.Context(), small(true))
	check(t, err)
	check(t, x.d.Node().WaitPaired(t.Context(), "prefill", "decode"))
	return x
}

// A write lands 500 ms late, and the receiver cannot close its grant without the sender's help.
func TestNothingLandsAfterMemoryIsHandedBack(t *testing.T) {
	for _, call := range []string{"transfer", "transfer while detaching", "transfer while closing", "second detach", "close"} {
		t.Run(call, func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
				returned, hasReturned := context.WithCancel(context.Background())
				x := pairOn(t, c, mem.Config{
					RevokeDelay: time.Hour, Unordered: true,
					Fate: func(string, string, *rdma.Write) mem.Fate { return mem.Fate{Delay: 500 * time.Millisecond} },
					Observe: func(_ *rdma.Write, _ string, source bool) {
						if !source && returned.Err() != nil {
							t.Error("a write landed after the call had returned")
						}
					},
				}, nil)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				x.send(t.Context(), 1, fill)
				received := x.receive(ctx, 1, verify)
				time.Sleep(400 * time.Millisecond)
				switch call {
				case "transfer":
					cancel()
				case "transfer while detaching":
					go x.d.Detach(ctx)
				case "transfer while closing":
					go x.d.Node().Close(within(t, 0))
				case "second detach":
					if x.d.Detach(ctx) == nil {
						t.Error("Detach returned nil with an open grant")
					}
					check(t, x.d.Detach(ctx))
					hasReturned()
				case "close":
					want(t, x.d.Node().Close(within(t, 0)), context.DeadlineExceeded)
					hasReturned()
				}
				if <-received == nil {
					t.Error("the room completed")
				}
				hasReturned()
				time.Sleep(time.Minute)
			})
		})
	}
}

// stuck is a provider that cannot close its grants.
type stuck struct{ rdma.Provider }

func (s stuck) Close() error { return errors.Join(s.Provider.Close(), errHost) }

func TestCloseReportsMemoryThatMayStillBeWritten(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		x := pairOn(t, c, mem.Config{}, func(p rdma.Provider) rdma.Provider { return stuck{harness.SlowRevoke(p)} })
		again := small(true)
		m, err := rdma.MapMemory("again", x.d.Memory()[0].File())
		check(t, err)
		defer m.Close()
		x.send(t.Context(), 1, untilCancelled)
		received := x.receive(t.Context(), 1, verify)
		time.Sleep(time.Second)
		want(t, x.d.Node().Close(within(t, 0)), node.ErrUnfenced)
		want(t, <-received, node.ErrUnfenced)
		wantText(t, x.d.Memory()[0].Close(), "stays open")
		if x.d.Memory()[0].Bytes() == nil {
			t.Error("memory that may still be written was unmapped")
		}
		again.Instance, again.Memory = "again", []*node.Memory{m}
		_, err = x.p.Node().AttachDecode(t.Context(), again)
		wantText(t, err, "nothing else uses")
	})
}

func wantText(t *testing.T, err error, text string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(err), text) {
		t.Errorf("got %v, want %q", err, text)
	}
}

func TestAllocatedMemoryIsUnmappedAfterTheLastCallback(t *testing.T) {
	bothKinds(t, "", func(t *testing.T, x *pair) {
		sent := x.send(t.Context(), 1, fill)
		check(t, <-x.receive(t.Context(), 1, func(ctx context.Context, c *node.Cache) error {
			return errors.Join(<-sent, x.p.Detach(ctx), x.d.Node().Close(ctx), verify(ctx, c))
		}))
		if x.p.Memory()[0].Bytes() != nil || x.d.Memory()[0].Bytes() != nil {
			t.Error("the memory is still mapped")
		}
		want(t, <-x.send(t.Context(), 2, fill), node.ErrDetached)
		want(t, <-x.receive(t.Context(), 2, verify), node.ErrStopped)
	})
}

func TestCacheStaysWithinItsRequest(t *testing.T) {
	bothKinds(t, "", func(t *testing.T, x *pair) {
		var kept *node.Source
		for room := range uint64(20) { // more rooms than metadata rows
			received := x.receive(t.Context(), room+1, verify)
			check(t, <-x.send(t.Context(), room+1, func(ctx context.Context, s *node.Source) error {
				if kept = s; s.Meta()[0] != 0 {
					t.Error("got the metadata of an earlier request")
				}
				wantText(t, s.WriteToken(tokens, nil), "less than 10")
				wantText(t, s.WriteToken(0, make([]byte, 129)), "at most the 128")
				text, got := strings.Repeat("abc", 40), make([]byte, 120)
				if err := errors.Join(s.WriteToken(0, []byte(text)), s.ReadToken(0, got)); err != nil || string(got) != text {
					t.Errorf("got %q, %v", got, err)
				}
				return fill(ctx, s)
			}))
			check(t, <-received)
		}
		wantText(t, kept.WriteToken(0, nil), "freed")
	})
}

func TestOwnPagesAreChecked(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		x, ctx := pairOn(t, c, mem.Config{}, nil), t.Context()
		received := x.receive(ctx, 1, verify)
		time.Sleep(time.Second)
		free := place(true, 0, 2, 4)
		for text, q := range map[string]node.ReceiveRequest{
			"may still write it": {Room: 2, Place: place(true, 0, 2, 3)},
			"named twice":        {Room: 3, Place: place(true, 0, 2, 2)},
			"got page 8":         {Room: 4, Place: place(true, 0, 2, 8)},
			"want 3 from token":  {Room: 5, Place: place(true, 0, 2)},
			"place: got nil":     {Room: 6},
			"got slot 4":         {Room: 7, Place: &node.Placement{Slot: 4}},
			"for window 5":       {Room: 8, Place: &node.Placement{Tables: []node.PoolTable{{Window: 5}}}},
			"attempt: got 1":     {Room: 9, Attempt: 1, Place: free},
			"used before":        {Room: 1, Place: free},
			"room is 0":          {Place: free},
		} {
			q.Length = tokens
			_, err := x.d.Transfer(ctx, q, verify)
			want(t, err, node.ErrInvalid)
			wantText(t, err, text)
		}
		_, err := x.p.Open(ctx, node.SendRequest{Room: 1, Tokens: tokens})
		want(t, err, node.ErrInvalid)

		// The first room is unharmed, and its source pages come chunk by chunk.
		_, err = x.p.Transfer(ctx, node.SendRequest{Room: 1, Tokens: tokens, Place: node.Place(0)}, func(ctx context.Context, s *node.Source) error {
			_ = fill(ctx, s)
			s.Chunk(4)
			time.Sleep(time.Second)
			return errors.Join(s.SetPlace(free), fill(ctx, s))
		})
		check(t, errors.Join(err, <-received))

		received = x.receive(ctx, 10, verify)
		_, err = x.p.Transfer(ctx, node.SendRequest{Room: 10, Tokens: tokens, Place: node.Place(0)}, nil)
		want(t, err, node.ErrInvalid)
		want(t, <-received, node.ErrInvalid)
	})
}

func TestEngineConfigsAreReadAndChecked(t *testing.T) {
	path := filepath.Join(t.TempDir(), "decode.yaml")
	check(t, os.WriteFile(path, []byte("model: llama-3.1-8b\nparallel: {tp: 8}\n"), 0o600))
	deployment, err := node.ReadDeployment(path)
	check(t, err)
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		d := c.Decode(node.EngineConfig{Deployment: deployment, Rank: node.Rank{TP: 7}})
		_, err := d.Transfer(t.Context(), node.ReceiveRequest{Room: 1, Length: 1025}, nil)
		want(t, err, node.ErrNoCapacity)
		_, err = d.Transfer(t.Context(), node.ReceiveRequest{Room: 2, Length: 1, Place: node.Place(0)}, nil)
		want(t, err, node.ErrInvalid)
		for text, config := range map[string]node.EngineConfig{
			"one of Model":       {},
			"llama-3.1-8b":       {Model: "alpaca"},
			"want one of them":   {Model: "phi-4", Deployment: deployment},
			"want Layout alone":  {Layout: d.Layout(), Pages: 1},
			"memory[0]: got nil": {Layout: d.Layout(), Memory: []*node.Memory{nil}},
			"components":         {Deployment: &node.Deployment{}},
			"host:port":          {Model: "phi-4", OwnPages: &node.OwnPages{Addresses: []string{"x"}}},
			"meta bytes":         {Model: "phi-4", OwnPages: &node.OwnPages{MetaBytes: 1 << 20}},
			"nothing else uses":  {Layout: d.Layout(), Memory: d.Memory(), OwnPages: &node.OwnPages{}},
		} {
			_, err := node.StartPrefill(t.Context(), c.Config(), config)
			wantText(t, err, text)
		}
	})
}

// Room 2 starts inside the callback of room 1, so the memory is still mapped. Room 2 must fail anyway.
func TestNoTransferBeginsAfterMemoryIsHandedBack(t *testing.T) {
	for _, reason := range []error{node.ErrDetached, node.ErrStopped} {
		bothKinds(t, reason.Error(), func(t *testing.T, x *pair) {
			<-x.send(t.Context(), 1, func(context.Context, *node.Source) error {
				if reason == node.ErrDetached {
					want(t, x.p.Detach(t.Context()), nil)
				} else {
					_ = x.p.Node().Close(within(t, 0))
				}
				want(t, <-x.send(t.Context(), 2, func(context.Context, *node.Source) error { return errHost }), reason)
				return nil
			})
		})
	}
}

func TestOwnPagesOnOneSideIsTheOnlyReason(t *testing.T) {
	for _, side := range []string{"prefill", "decode"} {
		nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
			p := c.Prefill(small(side == "prefill"))
			d := c.Decode(small(side == "decode"))
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			want := "only " + side + " allocates its own pages: set OwnPages"
			for _, err := range []error{p.Node().WaitPaired(ctx, "prefill", "decode"), d.Node().WaitPaired(ctx, "prefill", "decode")} {
				if got := fmt.Sprint(err); !strings.Contains(got, want) || strings.Contains(got, "differ") {
					t.Errorf("got %s, want only %q", got, want)
				}
			}
		})
	}
}
