package rooms

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

func TestMemoryHasOneOwner(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		remapped, err := rdma.MapMemory("again", o.D.Memory[0].File())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { remapped.Close() })
		second := node.EngineConfig{Instance: "second", Layout: o.DecodeLayout}
		for _, second.Memory = range [][]*rdma.Memory{o.D.Memory, {remapped}} {
			_, asDecode := o.B.AttachDecode(w.Ctx(time.Minute), second)
			_, asPrefill := o.B.AttachPrefill(w.Ctx(time.Minute), second)
			_, elsewhere := o.A.AttachDecode(w.Ctx(time.Minute), second)
			for _, err := range []error{asDecode, asPrefill, elsewhere} {
				if err == nil || !strings.Contains(err.Error(), "engine second(") || !strings.Contains(err.Error(), o.D.ID().String()) {
					t.Errorf("a second engine on %s: got %v, want an error that names both engines", second.Memory[0].Name(), err)
				}
			}
		}
		instances(w, o).Completes(harness.Ask{Room: 1, Length: 100})
		if err := o.D.Decode.Detach(w.Ctx(time.Minute)); err != nil {
			t.Fatal(err)
		}
		for _, m := range []*harness.Member{w.Start("c", "10.0.0.3"), o.B} {
			if _, err := m.AttachDecode(w.Ctx(time.Minute), second); err != nil {
				t.Errorf("after the owner was detached or closed: %v", err)
			}
			m.Close(w.Ctx(time.Minute))
		}
	})
}

func instances(w *harness.Cluster, o *harness.One) *harness.Instances {
	return &harness.Instances{Cluster: w, Prefill: []*harness.Engine{o.P}, Decode: []*harness.Engine{o.D}}
}

// deploy starts the instance p and some decode instances, each on one node, with pools of 1024 tokens.
func deploy(w *harness.Cluster, tp int, decodes ...string) (all []*harness.Instances) {
	layout := harness.Layout(w.T, harness.SmallModel(), tp, 1, 16, kv.NHD, 64)
	first := w.Start("p", "10.0.0.1")
	prefill := w.AttachInstance("p", layout, true, first)
	for i, name := range decodes {
		m := w.Start(name, fmt.Sprintf("10.0.0.%d", i+2))
		all = append(all, &harness.Instances{Cluster: w, Prefill: prefill, Decode: w.AttachInstance(name, layout, false, m)})
		if err := errors.Join(m.WaitPaired(w.Ctx(time.Minute), "p", name), first.WaitPaired(w.Ctx(time.Minute), "p", name)); err != nil {
			w.T.Fatal(err)
		}
	}
	return all
}

// order is the order in which a caller opens the two sides of a room.
type order string

const (
	together     order = "together"
	prefillFirst order = "prefill first"
	decodeFirst  order = "decode first"
	prefillOnly  order = "prefill only"
	skewed       order = "prefill 100 ms later"
)

const forever = 24 * time.Hour

// move runs a room on all ranks and returns the first failure. Decode frees its pages after hold.
func move(o *harness.Instances, room, length uint64, in order, hold time.Duration) error {
	ctx := o.Cluster.Ctx(time.Hour)
	var sent, asked, done sync.WaitGroup
	sent.Add(len(o.Prefill))
	asked.Add(len(o.Decode))
	failures := make(chan error, len(o.Prefill)+len(o.Decode))
	failed := func(r node.Result, err error) bool {
		if err == nil && !r.Complete {
			err = &actors.RefusedError{Kind: r.Kind, Text: r.Cause}
		}
		if err != nil {
			failures <- err
		}
		return err != nil
	}
	for _, e := range o.Prefill {
		done.Go(func() {
			if in == decodeFirst {
				asked.Wait()
			} else if in == skewed {
				time.Sleep(100 * time.Millisecond)
			}
			s, err := e.Prefill.Open(ctx, node.SendRequest{Room: room, Tokens: length})
			if sent.Done(); !failed(node.Result{Complete: true}, err) {
				e.Fill(room, s.Place(), 0, length)
				s.Chunk(length)
				failed(s.Wait(ctx))
				s.Free()
			}
		})
	}
	for _, e := range o.Decode {
		done.Go(func() {
			if in == prefillOnly {
				return
			} else if in == prefillFirst {
				sent.Wait()
			}
			r, err := e.Decode.Receive(ctx, node.ReceiveRequest{Room: room, Prefill: "p", Length: length})
			if asked.Done(); failed(node.Result{Complete: true}, err) {
				return
			}
			if !failed(r.Wait(ctx)) {
				e.Check(room, r.Place(), 0, length)
			}
			time.AfterFunc(hold, r.Free)
		})
	}
	done.Wait()
	close(failures)
	return <-failures
}

func noCapacity(err error) bool {
	refused, ok := errors.AsType[*actors.RefusedError](err)
	return ok && refused.Kind == messages.CauseKind_CAUSE_NO_CAPACITY
}

func TestAFullDecodeInstanceDoesNotStopPrefillForOthers(t *testing.T) {
	for _, tp := range []int{1, 2} {
		for _, in := range [][2]order{{together, together}, {prefillFirst, prefillFirst}, {together, decodeFirst}, {prefillOnly, together}} {
			t.Run(fmt.Sprint("tp ", tp, in), func(t *testing.T) {
				extent.OneIn(t, 3)
				harness.Test(t, func(t *testing.T, w *harness.Cluster) {
					both := deploy(w, tp, "full", "other")
					if err := move(both[0], 1, 1024, together, forever); err != nil {
						t.Fatal(err)
					}
					var stuck sync.WaitGroup
					var shed atomic.Int32
					for room := range uint64(40) {
						stuck.Go(func() {
							if since := time.Now(); noCapacity(move(both[0], 100+room, 64, in[0], 0)) && time.Since(since) < 5*time.Second {
								shed.Add(1)
							}
						})
						time.Sleep(time.Millisecond)
					}
					since := time.Now()
					for room := range uint64(20) {
						if err := move(both[1], 200+room, 64+room*40, in[1], 0); err != nil {
							t.Errorf("room %d for the other instance: %v", room, err)
						}
					}
					if took := time.Since(since); took > 3*time.Second {
						t.Errorf("20 rooms for the other instance took %v, want at most 3s", took)
					}
					if stuck.Wait(); shed.Load() == 0 {
						t.Error("no caller of the full instance got \"no capacity\" early")
					}
					both[1].AtRest()
				})
			})
		}
	}
}

// Without another instance that could use prefill's pages, a full decode pool only delays requests.
func TestBackpressureFailsNothing(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		held, s := o.Recv(1, 1024), o.Open(1, 1024)
		s.Chunk(1024)
		s.Free()
		var all sync.WaitGroup
		for room := range uint64(40) {
			all.Go(func() { instances(w, o).Completes(harness.Ask{Room: 100 + room, Length: 64}) })
		}
		time.Sleep(10 * time.Second)
		held.Free()
		all.Wait()
	})
}

func TestTheTwoSidesMayOpenInAnyOrder(t *testing.T) {
	for _, tp := range []int{1, 2} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			o, room := deploy(w, tp, "d")[0], uint64(0)
			for _, in := range []order{together, prefillFirst, decodeFirst} {
				for _, length := range []uint64{16, 768, 769, 1024} {
					room++
					since := time.Now()
					if err := move(o, room, length, in, 0); err != nil || time.Since(since) > time.Second {
						t.Errorf("tp %d, %s, %d tokens: %v after %v", tp, in, length, err, time.Since(since))
					}
				}
			}
		})
	}
}

func TestDecodeCanFillItsPoolBeforePrefillBegins(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		since := time.Now()
		for room := range uint64(8) {
			defer o.Recv(room, 128).Abort("the test is over")
		}
		if took := time.Since(since); took > time.Second {
			t.Errorf("took %v, want at most 1s", took)
		}
	})
}

// Each pool is held by a room that waits for the other pool. One room has to fail, and soon.
func TestDeadlockBetweenPoolsIsBroken(t *testing.T) {
	for _, length := range []uint64{640, 1024} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			o := harness.NewOne(w)
			first, since := o.Recv(1, length), time.Now()
			second := make(chan error)
			go func() { second <- move(instances(w, o), 2, length, together, 0) }()
			time.Sleep(time.Millisecond)
			o.Open(1, length).Chunk(length)
			got, _ := first.Wait(w.Ctx(time.Minute))
			if err := <-second; !got.Complete || !noCapacity(err) || time.Since(since) > 2*time.Second {
				t.Errorf("%d tokens: after %v the rooms ended with %+v and %v", length, time.Since(since), got, err)
			}
		})
	}
}

func TestWaitIncludesTheTimeInTheQueue(t *testing.T) {
	const wait = 3 * time.Second
	for _, side := range []string{"prefill", "decode"} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			o := harness.NewOne(w)
			s, r := o.Open(1, 1024), o.Recv(1, 1024)
			s.Chunk(1024)
			time.AfterFunc(wait-100*time.Millisecond, func() { s.Free(); r.Free() })
			p, ask, since := &harness.Pair{Cluster: w, Prefill: []*harness.Engine{o.P}, Decode: o.D}, harness.Ask{Room: 2, Length: 64, Wait: wait}, time.Now()
			var got node.Result
			if side == "prefill" {
				got = p.Send(ask)[0]
			} else {
				got = p.Receive(ask)
			}
			if took := time.Since(since); took != wait || got.Kind != messages.CauseKind_CAUSE_NO_CAPACITY || !strings.Contains(got.Cause, "3s") {
				t.Errorf("%s: ended after %v with %+v, want no capacity after %v", side, took, got, wait)
			}
		})
	}
}

// Only the second decode rank opens the room. When its Wait limit expires, it fails at once and does not
// wait for the decider's outcome.
func TestTheWaitLimitAppliesWithoutTheDecider(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		p := &harness.Pair{Cluster: w, Decode: deploy(w, 2, "d")[0].Decode[1]}
		since := time.Now()
		if got := p.Receive(harness.Ask{Room: 1, Length: 64, Wait: time.Second}); got.Complete || time.Since(since) > 1100*time.Millisecond {
			t.Errorf("ended after %v with %+v, want a failure after 1s", time.Since(since), got)
		}
	})
}

func TestRanksThatDisagreeOnTheLengthFail(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := deploy(w, 2, "d")[0]
		var ranks sync.WaitGroup
		for rank, length := range []uint64{90, 100} {
			ranks.Go(func() {
				one := harness.Instances{Cluster: w, Prefill: o.Prefill[rank : rank+1], Decode: o.Decode[rank : rank+1]}
				sent, received := one.Carry(harness.Ask{Room: 1, Length: length})
				for _, got := range append(sent, received...) {
					if got.Complete || !strings.Contains(got.Cause, "90 tokens") || !strings.Contains(got.Cause, "100 at") {
						t.Errorf("rank %d: got %+v, want a failure with both lengths", rank, got)
					}
				}
			})
		}
		ranks.Wait()
		o.AtRest()
	})
}

func TestEachWaitEndsWithItsOwnContext(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		s := harness.NewOne(w).Open(1, 64)
		first := make(chan node.Result)
		go func() {
			got, _ := s.Wait(w.Ctx(time.Minute))
			first <- got
		}()
		time.Sleep(time.Millisecond)
		short := w.Ctx(time.Second)
		if got, err := s.Wait(short); err == nil {
			t.Errorf("a second Wait outlasted its context, and returned %+v", got)
		}
		want := <-first
		if got, err := s.Wait(short); err != nil || got != want {
			t.Errorf("after the end: got %+v and %v, want %+v", got, err, want)
		}
	})
}
