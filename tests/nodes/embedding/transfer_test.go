package embedding

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"runtime"
	"strings"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/node"
	"kvferry/node/nodetest"
)

const tokens = 10

var errHost = errors.New("the host failed")

// small returns an engine with a full cache, a sliding window and state.
func small(own bool) node.EngineConfig {
	c := node.EngineConfig{Pages: 8, Deployment: &node.Deployment{PageTokens: 4, Model: node.Model{ID: "m", Components: []node.Component{
		{Name: "k", Kind: node.Paged, Layers: []int{0, 1}, Heads: 2, HeadBytes: 32, DType: node.BF16},
		{Name: "w", Kind: node.Paged, Layers: []int{1}, Heads: 2, HeadBytes: 32, DType: node.BF16, Window: 4},
		{Name: "s", Kind: node.Slot, Layers: []int{0}, Heads: 2, HeadBytes: 32, DType: node.F32},
	}}}}
	if own {
		c.OwnPages = &node.OwnPages{MetaBytes: 4}
	}
	return c
}

func place(own bool, pages ...uint32) *node.Placement {
	if !own {
		return nil
	}
	at := node.Place(pages...)
	at.Tables, at.Slot = append(at.Tables, node.PoolTable{Window: 4, PageTable: node.PageTable{First: 4, Pages: pages[1:]}}), pages[0]%4
	return at
}

func content(r node.Row) []byte {
	return new(sha256.Sum256(fmt.Append(nil, r.Component.Name, r.Layer, r.Head, r.Row)))[:]
}

func everything(c *node.Cache) []iter.Seq2[node.Row, []byte] {
	return []iter.Seq2[node.Row, []byte]{c.Rows(0, tokens), c.State()}
}

func fill(_ context.Context, s *node.Source) error {
	for _, rows := range everything(s.Cache) {
		for r, b := range rows {
			copy(b, content(r))
		}
	}
	copy(s.Meta(), "meta")
	return nil
}

func verify(_ context.Context, c *node.Cache) error {
	seen := 0
	for _, rows := range everything(c) {
		for r, b := range rows {
			if seen++; !bytes.Equal(b, content(r)) {
				return fmt.Errorf("wrong bytes in %+v", r)
			}
		}
	}
	if want := 4*tokens + 2*6 + 2; seen != want || !bytes.HasPrefix(c.Meta(), []byte("meta")) {
		return fmt.Errorf("got %d rows and meta %q, want %d rows", seen, c.Meta(), want)
	}
	return nil
}

// start runs a transfer in the background. It reports panic(errHost) and Goexit as errHost.
func start(transfer func() (node.Result, error)) <-chan error {
	done := make(chan error, 1)
	go func() {
		err := errHost
		defer func() {
			if reason := recover(); reason != nil && reason != errHost {
				panic(reason)
			}
			done <- err
		}()
		_, err = transfer()
	}()
	return done
}

type pair struct {
	*nodetest.Cluster
	p   *node.Prefill
	d   *node.Decode
	own bool
}

func (x *pair) send(ctx context.Context, room uint64, compute func(context.Context, *node.Source) error) <-chan error {
	return start(func() (node.Result, error) {
		return x.p.Transfer(ctx, node.SendRequest{Room: room, Tokens: tokens, Place: place(x.own, 7, 2, 4)}, compute)
	})
}

func (x *pair) receive(ctx context.Context, room uint64, use func(context.Context, *node.Cache) error) <-chan error {
	return start(func() (node.Result, error) {
		return x.d.Transfer(ctx, node.ReceiveRequest{Room: room, Length: tokens, Place: place(x.own, 1, 5, 3)}, use)
	})
}

func want(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func bothKinds(t *testing.T, name string, test func(*testing.T, *pair)) {
	for _, own := range []bool{false, true} {
		t.Run(fmt.Sprint(name, " own=", own), func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
				x := &pair{c, c.Prefill(small(own)), c.Decode(small(own)), own}
				check(t, x.d.Node().WaitPaired(t.Context(), "prefill", "decode"))
				test(t, x)
			})
		})
	}
}

func within(t *testing.T, limit time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	return ctx
}

func untilCancelled(ctx context.Context, _ *node.Source) error {
	<-ctx.Done()
	return ctx.Err()
}

// lagging is a context that has ended, while its children do not know that yet.
type lagging struct{ context.Context }

func (lagging) Err() error { return context.DeadlineExceeded }

func TestTransferLeaksNothingOnAnyPath(t *testing.T) {
	after := func(then func(*node.Source) error) func(context.Context, *node.Source) error {
		return func(ctx context.Context, s *node.Source) error {
			_ = fill(ctx, s)
			s.Chunk(4)
			s.ChunkLayers(tokens, 1)
			s.ChunkLayers(tokens, 2)
			s.Chunk(tokens)
			time.Sleep(100 * time.Millisecond)
			return then(s)
		}
	}
	late := context.DeadlineExceeded
	for name, c := range map[string]struct {
		compute        func(context.Context, *node.Source) error
		use            func(context.Context, *node.Cache) error
		fault          string
		sent, received error
	}{
		"whole":             {fill, verify, "", nil, nil},
		"chunks":            {after(func(*node.Source) error { return nil }), verify, "", nil, nil},
		"compute fails":     {after(func(*node.Source) error { return errHost }), verify, "", errHost, node.ErrAborted},
		"compute panics":    {after(func(*node.Source) error { panic(errHost) }), verify, "", errHost, node.ErrAborted},
		"compute exits":     {after(func(*node.Source) error { runtime.Goexit(); return nil }), verify, "", errHost, node.ErrAborted},
		"bad chunk":         {after(func(s *node.Source) error { s.Chunk(99); return nil }), verify, "", node.ErrInvalid, node.ErrInvalid},
		"use fails":         {fill, func(context.Context, *node.Cache) error { return errHost }, "", nil, errHost},
		"use panics":        {fill, func(context.Context, *node.Cache) error { panic(errHost) }, "", nil, errHost},
		"prefill gives up":  {untilCancelled, verify, "prefill", late, node.ErrAborted},
		"compute ends late": {func(ctx context.Context, _ *node.Source) error { <-ctx.Done(); return nil }, verify, "prefill", late, node.ErrAborted},
		"context has ended": {fill, verify, "lagging", late, node.ErrAborted},
		"decode gives up":   {untilCancelled, verify, "decode", node.ErrAborted, late},
		"network is cut":    {untilCancelled, verify, "cut", node.ErrPeerLost, node.ErrPeerLost},
	} {
		bothKinds(t, name, func(t *testing.T, x *pair) {
			sending, receiving := t.Context(), t.Context()
			switch c.fault {
			case "prefill":
				sending = within(t, time.Second)
			case "lagging":
				sending = lagging{within(t, time.Second)}
			case "decode":
				receiving = within(t, time.Second)
			case "cut":
				time.AfterFunc(time.Second, func() { x.Cut(x.p.Node(), x.d.Node()) })
			}
			sent := x.send(sending, 1, c.compute)
			want(t, <-x.receive(receiving, 1, c.use), c.received)
			want(t, <-sent, c.sent)
			x.Heal(x.p.Node(), x.d.Node())
			time.Sleep(time.Minute)
			for _, holding := range []func(context.Context) (node.Holding, error){x.p.Holding, x.d.Holding} {
				if h, err := holding(t.Context()); err != nil || h.PagesFree != h.PagesTotal || h.SlotsFree != h.SlotsTotal || h.RowsFree != h.RowsTotal || h.Rooms+h.Waiting > 0 {
					t.Errorf("got %+v, %v, want an idle engine", h, err)
				}
			}
			sent = x.send(t.Context(), 2, fill)
			check(t, errors.Join(<-x.receive(t.Context(), 2, verify), <-sent))
		})
	}
}

func TestTransferJoinsTheHeadsOfTwoRanks(t *testing.T) {
	for _, own := range []bool{false, true} {
		nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
			config := small(own)
			x := pair{d: c.Decode(config), own: own}
			config.Deployment.TP = 2
			for config.Rank.TP = range 2 {
				sent := (&pair{p: c.Prefill(config), own: own}).send(t.Context(), 1, fill)
				defer func() { check(t, <-sent) }()
			}
			check(t, <-x.receive(t.Context(), 1, verify))
		})
	}
}

func TestEveryCauseMatchesOneError(t *testing.T) {
	all := []error{
		node.ErrAborted, node.ErrSuperseded, node.ErrExpired, node.ErrNoCapacity, node.ErrUnavailable, node.ErrPeerLost, node.ErrTransport,
		node.ErrCorrupt, node.ErrNotPaired, node.ErrMismatch, node.ErrInvalid, node.ErrUnknownOutcome, node.ErrInternal, node.ErrDetached, node.ErrStopped,
	}
	for number, name := range messages.CauseKind_name {
		kind := node.CauseKind(number)
		for _, err := range []error{node.Result{Kind: kind, Cause: "why"}.Err(), &node.RefusedError{Kind: kind, Text: "why"}} {
			matches := int32(0)
			for _, target := range all {
				if errors.Is(err, target) {
					matches++
				}
			}
			if matches != min(number, 1) || !strings.Contains(fmt.Sprint(err), "why") {
				t.Errorf("%s: %v matches %d errors", name, err, matches)
			}
		}
	}
	check(t, node.Result{Complete: true}.Err())
}

func TestEngineAndRoomOutliveTheirStartContext(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		ctx := within(t, time.Second)
		d, err := node.StartDecode(ctx, c.Config(), small(false))
		check(t, err)
		defer d.Node().Close(t.Context())
		r, err := d.Receive(ctx, node.ReceiveRequest{Room: 1, Prefill: "prefill", Length: tokens})
		check(t, err)
		defer r.Free()
		_, err = r.Wait(ctx)
		want(t, err, context.DeadlineExceeded)
		check(t, <-(&pair{p: c.Prefill(small(false))}).send(t.Context(), 1, fill))
		result, err := r.Wait(t.Context())
		check(t, errors.Join(err, result.Err(), verify(ctx, r.Cache())))
	})
}
