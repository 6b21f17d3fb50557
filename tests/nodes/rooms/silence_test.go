package rooms

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
)

// process gives an engine's signs of life, except while it is frozen.
type process struct {
	*harness.Engine
	ring          bool
	frozen, ended atomic.Bool
}

func run(w *harness.Cluster, e *harness.Engine) *process {
	p := &process{Engine: e, ring: w.Mode != harness.Named}
	e.Alive()
	go func() {
		for ; !p.ended.Load(); time.Sleep(time.Second) {
			if !p.frozen.Load() {
				e.Alive()
			}
		}
	}()
	return p
}

func (p *process) freeze(frozen bool) {
	p.frozen.Store(frozen)
	p.Alive()
	if p.ring {
		p.Stop(frozen)
	}
}

func (p *process) end() {
	p.ended.Store(true)
	time.Sleep(time.Second)
}

// onEachPath runs a test with a pair that has carried a room on each path in turn.
func onEachPath(t *testing.T, f func(t *testing.T, g *gpus)) {
	for path, mode := range map[string]harness.Mode{"mapped": harness.Named, "ring": harness.Ring, "direct": harness.Direct, "peer": harness.Ring} {
		t.Run(path, func(t *testing.T) {
			harness.TestLossIn(t, []harness.Mode{mode}, func(t *testing.T, w *harness.Cluster) {
				var g *gpus
				if path == "peer" {
					g = newLinked(w, path).attach(w, mode).gpus
				} else {
					g = newGPUs(w, mode, mode, interleaved)
				}
				g.Complete(g.Carry(g.ask(), true))
				if mode != harness.Named {
					g.carries(path)
				}
				f(t, g)
				g.AtRest()
			})
		})
	}
}

// halves are the two sides of a room with a limit of an hour.
type halves struct {
	send    harness.Send
	receive harness.Receive
}

const halvesLength = 5 * 21

func openHalves(t *testing.T, w *harness.Cluster, room uint64, prefill, decode *harness.Engine) (h halves) {
	var err error
	if prefill != nil {
		h.send, err = prefill.Open(w.Ctx(time.Second), node.SendRequest{Room: room, Tokens: halvesLength, Wait: time.Hour})
	}
	if decode != nil && err == nil {
		h.receive, err = decode.Receive(w.Ctx(time.Second), node.ReceiveRequest{Room: room, Prefill: "p", Length: halvesLength, Wait: time.Hour})
	}
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// end requires that each side that is open ends within a time: complete, or else as stalled.
func (h halves) end(t *testing.T, w *harness.Cluster, within time.Duration, complete bool) {
	t.Helper()
	ctx := w.Ctx(within)
	for _, side := range []harness.Receive{h.send, h.receive} {
		if side == nil {
			continue
		}
		got, err := side.Wait(ctx)
		if err != nil || got.Complete != complete || !complete && got.Kind != messages.CauseKind_CAUSE_NO_PROGRESS {
			t.Fatalf("got %+v and %v, want a room that is complete: %t, or else stalled", got, err, complete)
		}
		side.Free()
	}
}

func TestASilentRankFailsItsRoomsOnBothSidesUntilItThaws(t *testing.T) {
	for _, role := range []string{"prefill", "decode"} {
		t.Run(role, func(t *testing.T) {
			onEachPath(t, func(t *testing.T, g *gpus) {
				w, prefill, decode := g.Cluster, g.Prefill[0], g.Decode
				frozen := run(w, map[string]*harness.Engine{"prefill": prefill, "decode": decode}[role])
				defer frozen.end()
				rooms := []halves{openHalves(t, w, 11, prefill, decode), openHalves(t, w, 12, prefill, decode)}
				rooms[1].send.Chunk(42)
				time.Sleep(time.Second)
				frozen.freeze(true)
				time.Sleep(20 * time.Second)
				if role == "prefill" {
					rooms = append(rooms, openHalves(t, w, 13, nil, decode))
				} else if frozen.ring {
					rooms[1].send.Chunk(halvesLength)
				}
				time.Sleep(9 * time.Second)
				if got, err := rooms[0].receive.Wait(w.Ctx(time.Millisecond)); err == nil {
					t.Fatalf("got %+v after 29 s, want an open room", got)
				}
				time.Sleep(2 * time.Second)
				if role == "decode" { // it reads its notices only now
					for _, h := range rooms {
						halves{send: h.send}.end(t, w, time.Millisecond, false)
					}
					frozen.freeze(false)
					for _, h := range rooms {
						halves{receive: h.receive}.end(t, w, time.Second, false)
					}
				} else {
					for _, h := range append(rooms, openHalves(t, w, 14, nil, decode)) {
						halves{receive: h.receive}.end(t, w, 100*time.Millisecond, false)
					}
					if want := `kvferry_pair_ready{decode="d",prefill="p"} 0`; !strings.Contains(g.metrics(1), want) {
						t.Errorf("decode's metrics lack %s", want)
					}
					frozen.freeze(false)
					for _, h := range rooms {
						halves{send: h.send}.end(t, w, time.Second, false)
					}
				}
				g.Complete(g.Carry(g.ask(), true))
			})
		})
	}
}

func TestAPauseOrASlowModelFailsNothing(t *testing.T) {
	extent.Rare(t, "long pauses in virtual time")
	onEachPath(t, func(t *testing.T, g *gpus) {
		w, prefill, decode := g.Cluster, run(g.Cluster, g.Prefill[0]), run(g.Cluster, g.Decode)
		defer prefill.end()
		defer decode.end()
		for i, paused := range []*process{prefill, decode} {
			room := uint64(11 + i)
			h := openHalves(t, w, room, prefill.Engine, decode.Engine)
			time.Sleep(10 * time.Minute)
			prefill.Fill(room, h.send.Place(), 0, halvesLength)
			paused.freeze(true)
			h.send.Chunk(halvesLength)
			time.Sleep(20 * time.Second)
			paused.freeze(false)
			time.Sleep(time.Second)
			decode.Check(room, h.receive.Place(), 0, halvesLength)
			h.end(t, w, time.Second, true)
		}
	})
}

// Each rank has a node of its own, and only the ranks that run open the room.
func TestOneSilentRankFailsTheRoomsOfAllOthers(t *testing.T) {
	for silent := range 4 {
		t.Run(fmt.Sprint(silent), func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				w.Mode = harness.Named
				var ranks []*harness.Engine
				for i, instance := range []string{"p", "p", "d", "d"} {
					m := w.Start(fmt.Sprint("n", i), fmt.Sprint("10.0.0.", i+1))
					ranks = append(ranks, w.Attach(m, instance, harness.Layout(t, harness.SmallModel(), 2, 1, 16, kv.NHD, 64), kv.Rank{TP: i % 2}, i < 2))
				}
				ranks[silent].Alive()
				for room, within := range []time.Duration{31 * time.Second, 100 * time.Millisecond} {
					var open []halves
					for i, e := range ranks {
						if i != silent && e.IsPrefill {
							open = append(open, openHalves(t, w, uint64(room+1), e, nil))
							open[len(open)-1].send.Chunk(halvesLength)
						} else if i != silent {
							open = append(open, openHalves(t, w, uint64(room+1), nil, e))
						}
					}
					time.Sleep(within)
					for _, h := range open {
						h.end(t, w, time.Millisecond, false)
					}
				}
			})
		})
	}
}

func TestSilenceCanBeTurnedOff(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		w.Config = func(_ string, c *node.Config) { c.SocketLimits.SilenceTimeout = -1 }
		g := newGPUs(w, harness.Named, harness.Named, interleaved)
		h := openHalves(t, w, 1, g.Prefill[0], g.Decode)
		g.Prefill[0].Alive()
		time.Sleep(10 * time.Minute)
		h.send.Chunk(halvesLength)
		h.end(t, w, time.Second, true)
	})
}
