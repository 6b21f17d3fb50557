package rooms

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"kvferry/cmd/lab/named"
	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/pairing/paths"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
)

// linked is a pair whose GPUs have a link. A test may set the hooks before attach.
type linked struct {
	*gpus
	prefill, decode named.GPU
	made            atomic.Int32 // outboxes
}

// newLinked gives all nodes a setting paths.
func newLinked(w *harness.Cluster, allowed string) *linked {
	l, both := &linked{}, [][]byte{{1}, {2}}
	l.prefill.Links = &messages.GpuLinks{Id: both[0], Linked: both, Domain: []byte("rack")}
	l.decode.Links = &messages.GpuLinks{Id: both[1], Linked: both, Domain: []byte("rack")}
	l.prefill.Driver = func(engine.Map) error {
		l.made.Add(1)
		return nil
	}
	w.Config = func(_ string, c *node.Config) { c.Paths = strings.Split(allowed, ",") }
	w.GPU = func(prefill bool) *named.GPU { return map[bool]*named.GPU{true: &l.prefill, false: &l.decode}[prefill] }
	return l
}

func (l *linked) attach(w *harness.Cluster, mode harness.Mode) *linked {
	l.gpus = newGPUs(w, mode, mode, interleaved)
	return l
}

// warm runs a room that may begin before decode has mapped the outbox.
func (l *linked) warm() {
	l.t.Helper()
	l.Complete(l.Carry(l.ask(), true))
}

// unlinked requires that both nodes show a state and a path, and why that does not lead from GPU to GPU.
func (l *linked) unlinked(state, path, why string) {
	l.t.Helper()
	l.shows(state, path, "")
	for _, n := range l.Nodes {
		s, _ := n.Status(l.Cluster.Ctx(time.Second))
		if got := s.Pairs[0].Paths[0].Unlinked; !strings.Contains(got, why) || why == "" && got != "" {
			l.t.Errorf("%s: got unlinked %q, want %q", n.Self(), got, why)
		}
	}
}

func (l *linked) holds(prefill, decode int) {
	l.t.Helper()
	if p, d := l.Prefill[0].Outboxes(), l.Decode.Outboxes(); p != prefill || d != decode {
		l.t.Errorf("got %d outboxes at prefill and %d at decode, want %d and %d", p, d, prefill, decode)
	}
}

func TestLinkedGPUsPreferTheOutbox(t *testing.T) {
	for allowed, path := range map[string]string{"direct,ring,peer": "peer", "ring,peer,fabric": "fabric", "peer": "peer"} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			l := newLinked(w, allowed).attach(w, harness.Direct)
			l.unlinked("ready", path, "")
			l.holds(1, 0)
			if allowed != path {
				l.warm()
			}
			l.carries(path)
			l.AtRest() // the link goes idle
			l.carries(path)
			l.holds(1, 1)
		})
	}
}

// faultyDriver refuses or hangs until it is mended.
type faultyDriver struct {
	hangs  bool
	mended chan struct{}
}

func (d faultyDriver) call(engine.Map) error {
	select {
	case <-d.mended:
	default:
		if !d.hangs {
			return errors.New("error 801")
		}
		<-d.mended
	}
	return nil
}

func TestADriverThatRefusesOrHangsLeavesThePairOnItsOtherPathForAPause(t *testing.T) {
	extent.Slow(t)
	for _, c := range []struct {
		prefill, hangs bool
		why, code      string
	}{
		{true, false, "prefill's engine could not make an outbox: error 801", "export-refused"},
		{true, true, "prefill's engine has not made an outbox within 10s", "export-hangs"},
		{false, false, "decode's engine could not use the outbox: error 801", "map-refused"},
		{false, true, "decode's engine could not use the outbox: its driver has not answered within 10s", "map-hangs"},
	} {
		for _, other := range []string{"ring", "direct"} {
			t.Run(fmt.Sprintf("%s, prefill %v, hangs %v", other, c.prefill, c.hangs), func(t *testing.T) {
				harness.Test(t, func(t *testing.T, w *harness.Cluster) {
					l, driver := newLinked(w, other+",peer"), faultyDriver{c.hangs, make(chan struct{})}
					w.GPU(c.prefill).Driver = driver.call
					l.attach(w, harness.Direct).Wait()
					began := time.Now()
					if l.carries(other); c.hangs {
						time.Sleep(11*time.Second - time.Since(began))
						l.carries(other)
					}
					l.unlinked("ready", other, c.why+"; it is tried again after 10s")
					for _, n := range l.Nodes {
						s, _ := n.Status(l.Cluster.Ctx(time.Second))
						if got := s.Pairs[0].Paths[0].UnlinkedCode; got != c.code {
							t.Errorf("%s: got the code %q, want %q", n.Self(), got, c.code)
						}
					}
					l.carries(other)
					close(driver.mended)
					time.Sleep(10 * time.Second)
					l.unlinked("ready", "peer", "")
					l.warm()
					l.carries("peer")
					l.holds(1, 1)
					l.AtRest()
				})
			})
		}
	}
}

func TestWithPeerAloneAPairThatCannotUseItIsNotReady(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		const why = "the GPUs have no NVLink or xGMI between them that the engines can use: at decode, NVML is missing"
		l := newLinked(w, "peer")
		l.decode.Links = &messages.GpuLinks{Id: []byte{3}, Unknown: "NVML is missing"}
		l.attach(w, harness.Direct).unlinked("waiting", "ring", why)
		l.refuses(why)
	})
	for _, prefill := range []bool{true, false} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			l, driver := newLinked(w, "peer"), faultyDriver{mended: make(chan struct{})}
			w.GPU(prefill).Driver = driver.call
			if l.attach(w, harness.Ring); !prefill { // decode maps the outbox for the first room
				l.Wait()
				l.refuses("error 801")
			}
			l.unlinked("waiting", "ring", "error 801")
			l.refuses("error 801; it is tried again after 10s")
			close(driver.mended)
			time.Sleep(10 * time.Second)
			l.unlinked("ready", "peer", "")
			l.carries("peer")
			l.counts("peer", "equal", 1)
			l.AtRest()
		})
	}
}

func TestAChangedOutboxSlotFailsItsRoomAndPausesThePathIfThereIsAnother(t *testing.T) {
	for allowed, path := range map[string]string{"ring,peer": "peer", "direct,fabric": "fabric", "peer": "peer"} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			var damages atomic.Bool
			l := newLinked(w, allowed)
			l.decode.Copying = func(slot []byte) {
				if damages.Swap(false) {
					slot[3] ^= 16
				}
			}
			l.attach(w, harness.Direct).warm()
			damages.Store(true)
			sent, received := l.Carry(l.ask(), true)
			for _, r := range append(sent, received) {
				if want := "from p/tp0 arrived changed at d/tp0, by " + path; !errors.Is(r.Err(), node.ErrCorrupt) || !strings.Contains(r.Cause, want) {
					t.Errorf("got %v, want %q", r.Err(), want)
				}
			}
			l.counts(path, "different", 1)
			if other, _, has := strings.Cut(allowed, ","); has {
				l.unlinked("ready", other, "a cache arrived changed; it is tried again after 10s")
				l.carries(other)
				time.Sleep(10 * time.Second)
			}
			l.unlinked("ready", path, "")
			l.carries(path)
			l.AtRest()
		})
	}
}

func TestAPeerWithoutLinksTakesTheRing(t *testing.T) {
	for _, side := range []string{"prefill", "decode"} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			l := newLinked(w, "ring,peer")
			w.GPU(side == "prefill").Links = nil
			l.attach(w, harness.Ring).unlinked("ready", "ring", side+" has no GPU, or is of a release without this path")
			l.carries("ring")
		})
	}
}

func TestALinkThatIsOffIsShownAndLoggedOnce(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		logs, l := observeLog(w), newLinked(w, "direct,ring")
		why := fmt.Sprintf("the GPUs have NVLink or xGMI, which is off: set KVFERRY_PATHS=default,peer on both servers, after a test with %q", paths.Selftest)
		l.attach(w, harness.Ring).unlinked("ready", "ring", why)
		l.carries("ring")
		l.holds(0, 0)
		w.Attach(l.Nodes[1], "d2", l.Decode.Layout, kv.Rank{}, false)
		l.AtRest()
		l.carries("ring")
		if lines := logs.FilterField(zap.String("why", why)).All(); len(lines) != len(l.Nodes) {
			t.Errorf("got %v, want one line of each node", lines)
		}
	})
}

func TestDecodeUnmapsTheOutboxOfAPrefillThatIsGone(t *testing.T) {
	for _, idle := range []bool{false, true} {
		for _, dies := range []bool{false, true} {
			t.Run(fmt.Sprintf("idle %v, dies %v", idle, dies), func(t *testing.T) {
				harness.Test(t, func(t *testing.T, w *harness.Cluster) {
					l := newLinked(w, "peer").attach(w, harness.Ring)
					if l.carries("peer"); idle {
						l.AtRest()
					}
					if l.holds(1, 1); dies {
						w.Crash(l.Nodes[0])
					} else if err := l.Prefill[0].Detach(w.Ctx(time.Minute)); err != nil {
						t.Fatal(err)
					}
					time.Sleep(10 * time.Second)
					l.holds(0, 0)
				})
			})
		}
	}
}

func TestPrefillMakesANewOutboxIfALostEngineHoldsSlots(t *testing.T) {
	for _, holding := range []bool{false, true} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			l := newLinked(w, "peer").attach(w, harness.Ring)
			l.carries("peer")
			gpu, stopped, resumed := l.decode, make(chan struct{}), make(chan struct{})
			gpu.Copying = func(slot []byte) {
				if before := string(slot); holding {
					holding = false
					close(stopped)
					if <-resumed; string(slot) != before {
						t.Error("an outbox slot has changed under its open order")
					}
				}
			}
			w.GPU = func(bool) *named.GPU { return &gpu }
			lost, want := w.Start("lost", "10.0.0.3"), int32(1)
			other := &harness.Pair{Cluster: w, Prefill: l.Prefill, Decode: w.Attach(lost, "lost", l.Decode.Layout, kv.Rank{}, false)}
			if holding {
				want = 2
				go other.SendTo(l.ask())
				<-stopped
			} else {
				other.Complete(other.Carry(l.ask(), true))
			}
			w.Crash(lost)
			time.Sleep(10 * time.Second)
			for range 4 { // they take every free outbox slot
				l.carries("peer")
			}
			close(resumed)
			if l.holds(1, 1); l.made.Load() != want {
				t.Errorf("got %d outboxes in all, want %d", l.made.Load(), want)
			}
			l.AtRest()
		})
	}
}
