package embedding

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/node"
	"kvferry/node/nodetest"
	"kvferry/tests/support/extent"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// limited is a pair whose writes a test can hold up.
type limited struct {
	pair
	stuck  atomic.Bool
	writes chan time.Time // when each write was held up
}

func newLimited(t *testing.T, c *nodetest.Cluster, engine node.EngineConfig, change func(*node.Config)) *limited {
	x := &limited{pair: pair{Cluster: c, own: engine.OwnPages != nil}, writes: make(chan time.Time, 1000)}
	data, err := mem.NewNetwork(mem.Config{Fate: func(string, string, *rdma.Write) mem.Fate {
		if !x.stuck.Load() {
			return mem.Fate{}
		}
		x.writes <- time.Now()
		return mem.Fate{Delay: time.Hour}
	}})
	check(t, err)
	begin := func() *node.Node {
		config := c.Config()
		config.Embed.Providers[0] = data.Provider(config.Name)
		change(&config)
		return c.Start(config)
	}
	x.p, err = begin().AttachPrefill(t.Context(), engine)
	check(t, err)
	x.d, err = begin().AttachDecode(t.Context(), engine)
	check(t, err)
	check(t, x.d.Node().WaitPaired(t.Context(), "prefill", "decode"))
	return x
}

func failsAfter(t *testing.T, ended <-chan error, reason error) time.Duration {
	t.Helper()
	began := time.Now()
	want(t, <-ended, reason)
	return time.Since(began)
}

// chunksEvery reports a token at a time, and never the last.
func chunksEvery(pause time.Duration) func(context.Context, *node.Source) error {
	return func(ctx context.Context, s *node.Source) error {
		for to := uint64(1); to < tokens && ctx.Err() == nil; to++ {
			s.Chunk(to)
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
		}
		return untilCancelled(ctx, s)
	}
}

// measures has a function for each limit that runs into it, and returns how long that has taken.
var measures = map[string]func(*testing.T, *limited) time.Duration{
	"Wait": func(t *testing.T, x *limited) time.Duration {
		forDecode := failsAfter(t, x.send(t.Context(), 1, fill), node.ErrExpired)
		forPrefill := failsAfter(t, x.receive(t.Context(), 2, nil), node.ErrExpired)
		if (forDecode - forPrefill).Abs() > time.Second {
			t.Errorf("prefill has waited %v, and decode %v", forDecode, forPrefill)
		}
		return forPrefill
	},
	"Progress": func(t *testing.T, x *limited) time.Duration {
		x.stuck.Store(true)
		x.send(t.Context(), 1, fill)
		x.receive(t.Context(), 1, nil)
		first := <-x.writes
		for {
			if after := (<-x.writes).Sub(first); after > time.Second {
				return after
			}
		}
	},
	"Standstill": func(t *testing.T, x *limited) time.Duration {
		x.stuck.Store(true)
		x.send(t.Context(), 1, fill)
		return failsAfter(t, start(func() (node.Result, error) {
			return x.d.Transfer(t.Context(), node.ReceiveRequest{Room: 1, Length: tokens, Place: place(x.own, 1, 5, 3), Wait: time.Hour}, nil)
		}), node.ErrTransport)
	},
	"Stall": func(t *testing.T, x *limited) time.Duration {
		x.send(t.Context(), 1, chunksEvery(time.Hour))
		return failsAfter(t, x.receive(t.Context(), 1, nil), node.ErrTransport)
	},
	"Grace": func(t *testing.T, x *limited) time.Duration {
		x.send(t.Context(), 1, chunksEvery(11*time.Second))
		return failsAfter(t, x.receive(t.Context(), 1, nil), node.ErrExpired)
	},
	"PeerTimeout": func(t *testing.T, x *limited) time.Duration {
		x.send(t.Context(), 1, untilCancelled)
		received := x.receive(t.Context(), 1, nil)
		time.Sleep(time.Second)
		x.Cut(x.p.Node(), x.d.Node())
		return failsAfter(t, received, node.ErrPeerLost)
	},
}

func wantLimit(t *testing.T, name, limit string, wanted time.Duration, change func(*node.Config)) {
	forBothKinds(t, name, func(t *testing.T, c *nodetest.Cluster, own bool) {
		if got := measures[limit](t, newLimited(t, c, small(own), change)); (got - wanted).Abs() > 2*time.Second {
			t.Errorf("%s: got %v, want %v", limit, got, wanted)
		}
	})
}

func TestEachDefaultOfThePageHolds(t *testing.T) {
	stated := regexp.MustCompile("(\\w+)` \\((\\d+) s\\)").FindAllStringSubmatch(read(t, "docs/go.md"), -1)
	if len(stated) != len(measures) {
		t.Fatalf("the page has the defaults %q, want one for each of %d measures", stated, len(measures))
	}
	for _, m := range stated {
		wanted, err := time.ParseDuration(m[2] + "s")
		check(t, err)
		wantLimit(t, m[1], m[1], wanted, func(*node.Config) {})
	}
}

func TestLimitsFollowTheNodesConfig(t *testing.T) {
	extent.Slow(t)
	for _, wait := range []time.Duration{5 * time.Second, time.Minute, 3 * time.Minute} {
		wantLimit(t, wait.String(), "Wait", wait, func(c *node.Config) { c.Rooms.Wait = wait })
	}
	wantLimit(t, "a short wait leaves Stall", "Stall", 30*time.Second, func(c *node.Config) { c.Rooms.Wait = 5 * time.Second })
	wantLimit(t, "a short wait leaves Grace", "Grace", time.Minute, func(c *node.Config) { c.Rooms.Wait = 5 * time.Second })
	for limit, seconds := range map[string]time.Duration{"PeerTimeout": 20, "Standstill": 40, "Stall": 40, "Grace": 70} {
		wantLimit(t, limit, limit, seconds*time.Second, func(c *node.Config) { c.Timing.PeerTimeout = 20 * time.Second })
	}
}

func TestAnEnginesOrARequestsWaitComesFirst(t *testing.T) {
	forBothKinds(t, "", func(t *testing.T, c *nodetest.Cluster, own bool) {
		engine := small(own)
		engine.Limits.Wait = 8 * time.Second
		x := newLimited(t, c, engine, func(c *node.Config) { c.Rooms.Wait = 5 * time.Second })
		ofEngine := measures["Wait"](t, x)
		ofRequest := failsAfter(t, start(func() (node.Result, error) {
			return x.d.Transfer(t.Context(), node.ReceiveRequest{Room: 3, Length: tokens, Place: place(own, 1, 5, 3), Wait: 12 * time.Second}, nil)
		}), node.ErrExpired)
		if ofEngine.Round(time.Second) != 8*time.Second || ofRequest.Round(time.Second) != 12*time.Second {
			t.Errorf("got %v and %v, want 8s and 12s", ofEngine, ofRequest)
		}
	})
}

func TestALongerWaitCoversASlowFirstChunk(t *testing.T) {
	forBothKinds(t, "", func(t *testing.T, c *nodetest.Cluster, own bool) {
		x := newLimited(t, c, small(own), func(c *node.Config) { c.Rooms.Wait = 2 * time.Minute })
		sent := x.send(t.Context(), 1, func(ctx context.Context, s *node.Source) error {
			time.Sleep(100 * time.Second)
			return fill(ctx, s)
		})
		check(t, errors.Join(<-x.receive(t.Context(), 1, verify), <-sent))
	})
}

func TestVoteAndEarlyKeepGrowOnlyAsFarAsNeeded(t *testing.T) {
	check(t, node.Config{Rooms: node.RoomLimits{Wait: 33 * time.Second, EarlyKeep: 45 * time.Second}}.Check())
	check(t, node.Config{Rooms: node.RoomLimits{Wait: time.Second, Decide: 42 * time.Second}}.Check())
	wantText(t, node.Config{Rooms: node.RoomLimits{Wait: time.Minute, Vote: time.Minute}}.Check(), "Vote is 1m0s")
	wantText(t, node.Config{Rooms: node.RoomLimits{Wait: time.Minute, EarlyKeep: time.Minute}}.Check(), "EarlyKeep is 1m0s")
}

func TestOnlyEnginesWithPoolsDropCachesByDefault(t *testing.T) {
	const pages = 32
	forBothKinds(t, "", func(t *testing.T, c *nodetest.Cluster, own bool) {
		config := small(own)
		config.Pages = pages
		config.Deployment.Model.Components = config.Deployment.Model.Components[:1]
		p, d := c.Prefill(config), c.Decode(config)
		config.Instance = "other"
		other := c.Decode(config)
		time.Sleep(5 * time.Second)
		errs := make([]error, pages)
		var rooms sync.WaitGroup
		for page := range uint32(pages) {
			var at *node.Placement
			if own {
				at = node.Place(page)
			}
			rooms.Go(func() {
				go p.Transfer(t.Context(), node.SendRequest{Room: uint64(page + 1), Tokens: 4, Place: at}, fill)
				time.Sleep(2 * time.Second)
				_, errs[page] = d.Transfer(t.Context(), node.ReceiveRequest{Room: uint64(page + 1), Length: 4, Place: at}, nil)
			})
		}
		wanted := 0
		if !own {
			wanted = pages / 4
			time.Sleep(1500 * time.Millisecond)
			go p.Transfer(t.Context(), node.SendRequest{Room: pages + 1, Tokens: 4}, fill)
			_, err := other.Transfer(t.Context(), node.ReceiveRequest{Room: pages + 1, Length: 4}, nil)
			check(t, err)
		}
		rooms.Wait()
		if failed := slices.DeleteFunc(errs, func(err error) bool { return err == nil }); len(failed) != wanted {
			t.Errorf("got the errors %v, want %d", failed, wanted)
		}
	})
}
