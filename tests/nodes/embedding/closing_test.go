package embedding

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"kvferry/node"
	"kvferry/node/nodetest"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// withMemory returns a small engine whose memory the test has allocated.
func withMemory(t *testing.T, own bool) node.EngineConfig {
	c := small(own)
	layout, err := node.NewLayout(*c.Deployment, c.Pages)
	check(t, err)
	m, err := node.NewMemory("host's", layout.Engines[0].RegionBytes[0])
	check(t, err)
	t.Cleanup(func() { _ = m.Close() })
	c.Memory = []*node.Memory{m}
	return c
}

func isOpen(m *node.Memory) bool {
	_, err := m.File().Stat()
	return err == nil
}

func wantOpen(t *testing.T, m *node.Memory) {
	t.Helper()
	if !isOpen(m) || m.Bytes() == nil {
		t.Fatal("memory that is in use was closed")
	}
	wantText(t, m.Close(), "want Detach first")
}

func wantClosed(t *testing.T, m *node.Memory) {
	t.Helper()
	if isOpen(m) {
		t.Fatal("the memory is still open")
	}
	check(t, m.Close())
	if m.Bytes() != nil {
		t.Error("the memory is still mapped")
	}
}

func forBothKinds(t *testing.T, name string, test func(t *testing.T, c *nodetest.Cluster, own bool)) {
	for _, own := range []bool{false, true} {
		t.Run(fmt.Sprint(name, " own=", own), func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) { test(t, c, own) })
		})
	}
}

func TestAnEarlyCloseTakesEffectAfterTheEngineAndItsCallbacks(t *testing.T) {
	for name, end := range map[string]func(*testing.T, *pair){
		"detach": func(t *testing.T, x *pair) { check(t, errors.Join(x.p.Detach(t.Context()), x.d.Detach(t.Context()))) },
		"detach without waiting": func(t *testing.T, x *pair) {
			_ = x.p.Detach(within(t, 0))
			_ = x.d.Detach(within(t, 0))
			time.Sleep(time.Second)
		},
		"close": func(t *testing.T, x *pair) {
			check(t, errors.Join(x.p.Node().Close(t.Context()), x.d.Node().Close(t.Context())))
		},
	} {
		forBothKinds(t, name, func(t *testing.T, c *nodetest.Cluster, own bool) {
			x := &pair{c, c.Prefill(withMemory(t, own)), c.Decode(withMemory(t, own)), own}
			source, target := x.p.Memory()[0], x.d.Memory()[0]
			wantOpen(t, source)
			wantOpen(t, target)
			sent := x.send(t.Context(), 1, fill)
			check(t, <-x.receive(t.Context(), 1, func(ctx context.Context, cache *node.Cache) error {
				check(t, <-sent)
				end(t, x)
				wantClosed(t, source)
				wantOpen(t, target)
				return verify(ctx, cache)
			}))
			wantClosed(t, target)
		})
	}
}

func TestAnEarlyCloseWaitsForAWriteThatMayStillLand(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		late := func(string, string, *rdma.Write) mem.Fate { return mem.Fate{Delay: 500 * time.Millisecond} }
		x := pairOn(t, c, mem.Config{RevokeDelay: time.Hour, Unordered: true, Fate: late}, nil)
		x.send(t.Context(), 1, fill)
		x.receive(t.Context(), 1, verify)
		time.Sleep(400 * time.Millisecond)
		wantOpen(t, x.d.Memory()[0])
		wantText(t, x.d.Detach(t.Context()), "could not be closed")
		wantOpen(t, x.d.Memory()[0])
		time.Sleep(time.Minute)
		wantClosed(t, x.d.Memory()[0])
	})
}

func TestAnEarlyCloseWaitsForEveryEngineOfARegion(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		shared := withMemory(t, true).Memory[0]
		var engines []*node.Decode
		for _, name := range []string{"a", "b"} {
			config := withMemory(t, true)
			layout, err := node.NewLayout(*config.Deployment, config.Pages)
			check(t, err)
			layout.Engines[0].RegionBytes = append(layout.Engines[0].RegionBytes, shared.Len())
			engines = append(engines, c.Decode(node.EngineConfig{Instance: name, Layout: layout, Memory: append(config.Memory, shared)}))
		}
		for _, e := range engines {
			wantOpen(t, shared)
			check(t, e.Detach(t.Context()))
		}
		wantClosed(t, shared)
	})
}

func TestClosedMemoryIsRefused(t *testing.T) {
	forBothKinds(t, "", func(t *testing.T, c *nodetest.Cluster, own bool) {
		config := withMemory(t, own)
		d := c.Decode(config)
		wantOpen(t, config.Memory[0])
		for range 2 { // before and after Close takes effect
			_, err := d.Node().AttachPrefill(t.Context(), config)
			wantText(t, err, `memory[0]: got "host's", which is closed`)
			check(t, d.Detach(t.Context()))
		}
	})
}

func TestAFailedAttachHoldsNoMemory(t *testing.T) {
	for _, why := range []string{"rank taken here", "rank taken elsewhere", "node closed", "context ended", "context ends"} {
		forBothKinds(t, why, func(t *testing.T, c *nodetest.Cluster, own bool) {
			ctx := t.Context()
			n := c.Start(c.Config())
			switch why {
			case "rank taken here":
				n = c.Decode(small(own)).Node()
			case "rank taken elsewhere":
				c.Decode(small(own))
				time.Sleep(time.Second)
			case "node closed":
				check(t, n.Close(ctx))
			case "context ended":
				ctx = within(t, 0)
			case "context ends":
				ctx = within(t, time.Millisecond)
			}
			config := withMemory(t, own)
			_, err := n.AttachDecode(ctx, config)
			if err == nil {
				t.Fatal("the engine was attached")
			}
			if ctx.Err() != nil {
				synctest.Wait()
			}
			check(t, config.Memory[0].Close())
			wantClosed(t, config.Memory[0])
		})
	}
}

func TestMemoryIsAttachedAgainOnlyAfterItsCallbacks(t *testing.T) {
	const generates = time.Minute
	for name, again := range map[string]func(*nodetest.Cluster, *node.Decode) *node.Node{
		"same node": func(_ *nodetest.Cluster, d *node.Decode) *node.Node {
			_ = d.Detach(context.Background())
			return d.Node()
		},
		"while detaching": func(_ *nodetest.Cluster, d *node.Decode) *node.Node {
			ended, cancel := context.WithCancel(context.Background())
			cancel()
			_ = d.Detach(ended)
			return d.Node()
		},
		"other node": func(c *nodetest.Cluster, d *node.Decode) *node.Node {
			_ = d.Detach(context.Background())
			return c.Start(c.Config())
		},
		"restarted node": func(c *nodetest.Cluster, d *node.Decode) *node.Node { return c.Restart(d.Node()) },
	} {
		for _, ownAfter := range []bool{false, true} {
			forBothKinds(t, fmt.Sprint(name, " then own=", ownAfter), func(t *testing.T, c *nodetest.Cluster, own bool) {
				config := withMemory(t, own)
				x := &pair{c, c.Prefill(small(own)), c.Decode(config), own}
				x.send(t.Context(), 1, fill)
				began := time.Now()
				received := x.receive(t.Context(), 1, func(ctx context.Context, cache *node.Cache) error {
					time.Sleep(generates)
					return verify(ctx, cache)
				})
				time.Sleep(10 * time.Second)
				config.OwnPages = small(ownAfter).OwnPages
				_, err := again(c, x.d).AttachDecode(t.Context(), config)
				check(t, err)
				hasWaited, needsWait := time.Since(began) >= generates, !own || !ownAfter
				if hasWaited != needsWait {
					t.Errorf("the attach has waited for the callback: got %v, want %v", hasWaited, needsWait)
				}
				check(t, <-received)
			})
		}
	}
}

func TestALateCallbackAtPrefillSpoilsNoLaterRoom(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		config := withMemory(t, false)
		x := &pair{c, c.Prefill(config), c.Decode(small(false)), false}
		x.send(t.Context(), 1, func(_ context.Context, s *node.Source) error {
			time.Sleep(20 * time.Second)
			return s.WriteToken(0, []byte("late"))
		})
		time.Sleep(time.Second)
		check(t, x.p.Detach(t.Context()))

		n := x.p.Node()
		_, err := n.AttachPrefill(within(t, time.Second), config)
		want(t, err, context.DeadlineExceeded)
		wantText(t, err, "a call of Transfer on that engine has not returned")
		other := small(false)
		other.Instance = "other"
		_, err = n.AttachPrefill(within(t, time.Second), other)
		check(t, err)
		closing := c.Start(c.Config())
		time.AfterFunc(time.Second, func() { c.Kill(closing) })
		_, err = closing.AttachPrefill(t.Context(), config)
		want(t, err, node.ErrStopped)

		x.p, err = n.AttachPrefill(t.Context(), config)
		check(t, err)
		sent := x.send(t.Context(), 2, fill)
		time.Sleep(25 * time.Second)
		check(t, errors.Join(<-x.receive(t.Context(), 2, verify), <-sent))
	})
}

// The race detector sees whether an attach reads a region that is being unmapped. The second region has a wrong
// length, so the attach fails before it takes any lock that would hide the race.
func TestMemoryMayBeClosedDuringAnAttach(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		n := c.Start(c.Config())
		config := small(false)
		layout, err := node.NewLayout(*config.Deployment, config.Pages)
		check(t, err)
		layout.Engines[0].RegionBytes = append(layout.Engines[0].RegionBytes, 1)
		wrong := withMemory(t, false).Memory[0]
		for range 20 {
			m := withMemory(t, false).Memory[0]
			var closing sync.WaitGroup
			closing.Go(func() { _ = m.Close() })
			_, err := n.AttachDecode(t.Context(), node.EngineConfig{Layout: layout, Memory: []*node.Memory{m, wrong}})
			wantText(t, err, "memory")
			closing.Wait()
			wantClosed(t, m)
		}
	})
}
