package embedding

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/node"
	"kvferry/node/nodetest"
)

// Protobuf cannot encode a string that is not UTF-8. A host program passes its strings straight to the
// node, so no decoder has checked them.
func TestHostStringsMayHoldAnyBytes(t *testing.T) {
	const raw = "\xff\x00\xfe\x80"
	bothKinds(t, "reason", func(t *testing.T, x *pair) {
		x.send(t.Context(), 1, func(context.Context, *node.Source) error {
			time.Sleep(time.Second)
			return errors.New(strings.Repeat(raw, 1<<19))
		})
		want(t, <-x.receive(t.Context(), 1, verify), node.ErrAborted)
	})
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		config, at := small(true), place(true, 0, 1, 2)
		config.OwnPages.Hashes = true
		p, d := c.Prefill(config), c.Decode(config)
		go p.Transfer(t.Context(), node.SendRequest{Room: 1, Tokens: tokens, Place: at, Hash: raw, RequestID: raw}, fill)
		_, err := d.Transfer(t.Context(), node.ReceiveRequest{Room: 1, Length: tokens, Place: at, Hash: raw, RequestID: raw}, verify)
		check(t, err)
	})
}

func TestImpossibleRequestsFailAndHarmNoEngine(t *testing.T) {
	bothKinds(t, "", func(t *testing.T, x *pair) {
		at := place(x.own, 0, 1, 2)
		for i, q := range []node.ReceiveRequest{
			{}, {Length: math.MaxUint64}, {Length: tokens, Prefix: tokens + 1}, {Length: tokens, PrefillDP: 1 << 32}, {Length: tokens, Prefill: "\xff"},
		} {
			q.Room, q.Place = uint64(i+2), at
			sent := start(func() (node.Result, error) {
				return x.p.Transfer(t.Context(), node.SendRequest{Room: q.Room, Tokens: q.Length, Place: at}, fill)
			})
			if _, err := x.d.Transfer(t.Context(), q, nil); <-sent == nil || err == nil {
				t.Errorf("%+v: got a complete room, want an error on both sides", q)
			}
		}
		sent := x.send(t.Context(), 1, fill)
		check(t, errors.Join(<-x.receive(t.Context(), 1, verify), <-sent))
	})
}

// For the component with a sliding window, prefill holds the rows of all tokens, but decode holds only those
// of the last tokens.
func TestReadTokenMatchesWriteTokenOutsideAWindow(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		config, at := small(true), place(true, 0, 1, 2)
		slices.Reverse(config.Deployment.Model.Components)
		at.Tables[1].PageTable = at.Tables[0].PageTable
		x := &pair{c, c.Prefill(config), c.Decode(config), true}
		go x.p.Transfer(t.Context(), node.SendRequest{Room: 1, Tokens: tokens, Place: at}, func(_ context.Context, s *node.Source) (err error) {
			for token := range uint64(tokens) {
				err = errors.Join(err, s.WriteToken(token, []byte{byte(token + 1)}))
			}
			return err
		})
		check(t, <-x.receive(t.Context(), 1, func(_ context.Context, c *node.Cache) error {
			for token := range uint64(tokens) {
				got := []byte{0}
				if err := c.ReadToken(token, got); err != nil || got[0] != byte(token+1) {
					t.Errorf("token %d: got %v, %v, want %d", token, got, err, token+1)
				}
			}
			return nil
		}))
	})
}

func TestTwoReplicasWithOneNameAreToldTheField(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		first := c.Decode(small(false)).Node()
		for _, n := range []*node.Node{first, c.Start(c.Config())} {
			time.Sleep(time.Second)
			_, err := n.AttachDecode(t.Context(), small(false))
			wantText(t, err, "EngineConfig.Instance")
			if n != first && strings.Contains(err.Error(), "this node") {
				t.Errorf("got %v, although the holder is on another node", err)
			}
		}
	})
}
