package ring

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"kvferry/engine/packing"
	"kvferry/messages"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// eachShape calls f for rings of many sizes, and servers of many sizes.
func eachShape(t *testing.T, f func(t *testing.T, w *world, ranks int)) {
	for _, slots := range []uint64{2, 3, 4, 5, 7, 15, 32} {
		for _, ranks := range []int{1, 2, 4, 8, 40} {
			t.Run(fmt.Sprintf("%d slots, %d ranks", slots, ranks), func(t *testing.T) {
				w := newWorld(t, 50, 50, 50)
				w.slots = slots
				f(t, w, ranks)
			})
		}
	}
}

// tick lets the sender repeat its messages.
func (w *world) tick() {
	w.now += resendMost
	w.step(w.sender, Tick{})
	w.run()
}

func (w *world) requireLands(from, to string) {
	w.t.Helper()
	r := w.room(from, to, 2*slotBytes)
	if w.run(); r.landed != r.writes {
		w.t.Errorf("from %s to %s, %d of %d writes have landed", from, to, r.landed, r.writes)
	}
}

// stall opens a room between each rank of the server "stopped" and a healthy engine.
func (w *world) stall(ranks int, sends bool) {
	for rank := range ranks {
		from, to := fmt.Sprint("stopped/", rank), "d"
		if w.stopped[engineNamed(from)] = true; !sends {
			from, to = "p", from
		}
		w.room(from, to, max(2, laneParts/ranks)*slotBytes)
		w.run()
	}
}

func TestAStoppedServerDoesNotStopTheOthers(t *testing.T) {
	eachShape(t, func(t *testing.T, w *world, ranks int) {
		w.stall(ranks, true)
		w.stall(ranks, false)
		w.requireLands("p", "d")
	})
}

// Each data-parallel rank of vLLM is an instance, but those of a model with experts stand still together.
func TestAStoppedServerWithAnInstanceForEachRankDoesNotStopTheOthers(t *testing.T) {
	for _, name := range []string{"stopped_dp%d", "stopped_dp%d.decode"} {
		eachShape(t, func(t *testing.T, w *world, ranks int) {
			for rank := range ranks {
				e := fmt.Sprintf(name, rank)
				w.stopped[engineNamed(e)] = true
				w.room(e, "d", laneParts*slotBytes)
				w.run()
			}
			w.requireLands("p_dp0", "d")
		})
	}
}

// A sender's slot stays taken while the provider has its write, as when the receiver's whole host stands still.
func TestAServerThatTakesNoWritesLeavesASlotOfTheSender(t *testing.T) {
	eachShape(t, func(t *testing.T, w *world, ranks int) {
		w.frozen = true
		w.stall(ranks, false)
		w.frozen = false
		w.requireLands("p", "d")
	})
}

func TestAStoppedRankDoesNotStopTheOtherRanksOfItsServer(t *testing.T) {
	for _, slots := range []uint64{5, 7, 15} {
		w := newWorld(t, 50, 50, 50)
		w.slots = slots
		w.stall(1, true)
		w.requireLands("stopped/1", "d")
	}
}

// Each room says what it waits for, and fails with a Stall. Both name the stopped server, on both sides.
func TestTheRoomsOfAStoppedServerNameIt(t *testing.T) {
	for _, sends := range []bool{true, false} {
		eachShape(t, func(t *testing.T, w *world, ranks int) {
			w.stall(ranks, sends)
			w.tick()
			for _, r := range w.rooms {
				p := r.post
				sender, receiver := w.sender.WaitsFor(p.From)[p.Room], w.receiver.WaitsFor(p.To)[p.Room]
				// A receiver that has given a slot waits for the sender's data, and its room says so.
				if !strings.Contains(sender, "stopped") || !strings.Contains(receiver, "stopped") && (receiver != "" || !strings.HasSuffix(sender, "to copy into its ring")) {
					t.Errorf("the sender waits for %q, and the receiver for %q", sender, receiver)
				}
			}
			w.now += patience
			w.tick()
			for _, r := range w.rooms {
				if !errors.As(r.err, new(paths.Stall)) || !strings.Contains(r.err.Error(), "engine stopped") {
					t.Errorf("got %v, want a stall that names the stopped server", r.err)
				}
			}
		})
	}
}

func TestARoomWithoutASlotNamesTheHolderOnBothSides(t *testing.T) {
	for stopped, suffix := range map[string]string{"a": "; a holds 3 of 4", "d": "; a holds 3 of 4, which wait for " + engineNamed("d").Short() + " to copy"} {
		w := newWorld(t, 50, 50, 50)
		w.slots, w.stopped[engineNamed("b")], w.stopped[engineNamed(stopped)] = 4, true, true
		for _, from := range []string{"a", "b", "c"} {
			w.room(from, "d", 4*slotBytes)
			w.run()
		}
		w.tick()
		p, want := w.rooms[2].post, "a slot of the ring of "+engineNamed("d").Short()+suffix
		if sender, receiver := w.sender.WaitsFor(p.From)[p.Room], w.receiver.WaitsFor(p.To)[p.Room]; sender != want || receiver != want {
			t.Errorf("got %q and %q, want %q", sender, receiver, want)
		}
	}
}

// The receiver counts what has landed of a refused write, so its room must wait for those arrivals too.
func TestARefusedDirectWriteKeepsItsArrivals(t *testing.T) {
	arrival := rdma.Arrival{Stripe: 3, Count: 2}
	for _, down := range []string{"never", "before the refusal", "after the refusal"} {
		w := newWorld(t, 50, 50, 50)
		r := w.room("p", "d", writeBytes)
		w.run()
		p, want := w.posted, rdma.Unknown
		if down == "before the refusal" {
			w.step(w.sender, Down{Node: nodes[1]})
		}
		w.step(w.sender, Unreached{Post: p, Err: rdma.ErrDeviceMemory, Arrivals: []rdma.Arrival{arrival}})
		if down == "after the refusal" {
			w.step(w.sender, Down{Node: nodes[1]})
		} else if down == "never" {
			want = rdma.Landed
		}
		if w.run(); r.last.Outcome != want || !slices.Contains(r.last.Arrivals, arrival) {
			t.Errorf("down %s: got %+v, want %v with %v", down, r.last, want, arrival)
		}
	}
}

// engineNamed returns the engine "instance" or "instance/rank".
func engineNamed(name string) (e messages.Engine) {
	var rank string
	e.Instance, rank, _ = strings.Cut(name, "/")
	fmt.Sscan(rank, &e.Rank.TP)
	return e
}

// A fence interrupts the writes of all rooms on the link, so a room that gives up must not cause one.
func TestAnUnknownOutcomeFencesOnlyForARoomThatGoesOn(t *testing.T) {
	for _, quiesced := range []bool{false, true} {
		w := newWorld(t, 50, 50, 50)
		var part uint64
		fenced := false
		w.frozen, w.takes = true, func(_ *Machine, effect Effect) bool {
			switch e := effect.(type) {
			case Move:
				part = e.Part
			case Fence:
				fenced = true
			}
			return false
		}
		r := w.room("p", "d", writeBytes)
		w.run()
		if quiesced {
			w.step(w.sender, Quiesce{Tag: r.post.Tag})
		}
		w.step(w.sender, Moved{Part: part, Outcome: rdma.Unknown, Err: errors.New("interrupted")})
		if fenced == quiesced {
			t.Errorf("quiesced: %v, but fenced: %v", quiesced, fenced)
		}
	}
}

func TestARememberedRefusalHidesNoClaim(t *testing.T) {
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 6))
		s := newSlots(engineNamed("d"), paths.Read([]*messages.Region{{Bytes: (2 + rng.Uint64N(14)) * packing.Align, SlotBytes: packing.Align}}))
		var claims []*claim
		for range 100 {
			for range 1 + rng.IntN(3) {
				if len(claims) > 0 && rng.IntN(5) < 2 {
					c := claims[rng.IntN(len(claims))]
					s.release(c)
					remove(&claims, c)
				} else {
					c := &claim{peer: engineNamed(fmt.Sprintf("p%d/%d", rng.IntN(3), rng.IntN(3)))}
					claims, s.waiting = append(claims, c), append(s.waiting, c)
				}
			}
			for s.take() != nil {
			}
			forgetful := *s
			forgetful.refused = 0
			if c := forgetful.take(); c != nil {
				t.Fatalf("seed %d: %s waits, although it may have a slot", seed, c.peer)
			}
		}
	}
}

func TestTestWritesGetSlotsBeforeWaitingParts(t *testing.T) {
	s := newSlots(engineNamed("p"), paths.Read([]*messages.Region{{Bytes: 15 * slotBytes, SlotBytes: slotBytes}}))
	claims := []*claim{{}, {urgent: true}, {}, {urgent: true}}
	for _, c := range claims {
		s.enqueue(c)
	}
	for _, want := range []int{1, 3, 0, 2} {
		if got := slices.Index(claims, s.take()); got != want {
			t.Errorf("got claim %d, want %d", got, want)
		}
	}
}
