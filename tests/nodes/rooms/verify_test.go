package rooms

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

func verifyAll(_ string, c *node.Config) { c.Verify = "all" }

// damaging is a pair that can change a byte at prefill, after it is summed and before it is sent.
type damaging struct {
	*gpus
	slow atomic.Bool
}

func newDamaging(w *harness.Cluster, mode harness.Mode) *damaging {
	d := &damaging{}
	w.Fate = func(_, _ string, write *rdma.Write) mem.Fate {
		if !isProbe(write) && d.slow.Swap(false) {
			return mem.Fate{Delay: 100 * time.Millisecond}
		}
		return mem.Fate{}
	}
	d.gpus = newGPUs(w, mode, mode, interleaved)
	d.Wait()
	return d
}

// damage runs such a room. It is larger than a ring, so that its last byte is not gathered at once.
func (d *damaging) damage() (sent, received node.Result) {
	d.t.Helper()
	q, p := d.ask(), d.Prefill[0]
	q.Length = 60 * 21
	got := make(chan node.Result)
	go func() { got <- d.Receive(q) }()
	s, err := p.Open(d.Cluster.Ctx(time.Minute), node.SendRequest{Room: q.Room, Tokens: q.Length})
	if err != nil {
		d.t.Fatal(err)
	}
	defer s.Free()
	p.Fill(q.Room, s.Place(), 0, q.Length)
	var last kv.Row
	p.Layout.EachRow(p.Rank, new(s.Place()), 0, q.Length, func(r kv.Row) { last = r })
	time.Sleep(500 * time.Millisecond)
	d.slow.Store(true)
	s.Chunk(q.Length)
	time.Sleep(50 * time.Millisecond)
	p.Bytes(last)[3] ^= 16
	if sent, err = s.Wait(d.Cluster.Ctx(time.Minute)); err != nil {
		d.t.Fatal(err)
	}
	return sent, <-got
}

// counts requires a number of rooms with a result at decode.
func (g *gpus) counts(path, result string, n int) {
	g.t.Helper()
	time.Sleep(time.Second)
	if want := fmt.Sprintf("kvferry_verified_rooms_total{path=%q,result=%q} %d\n", path, result, n); !strings.Contains(g.metrics(1), want) {
		g.t.Errorf("the metrics lack %s", want)
	}
}

// unchecked requires that both nodes give a reason why the pair is unchecked, or none.
func (g *gpus) unchecked(why string) {
	g.t.Helper()
	time.Sleep(time.Second)
	for _, n := range g.Nodes {
		if s, err := n.Status(g.Cluster.Ctx(time.Second)); err != nil || s.Pairs[0].Paths[0].Unchecked != why {
			g.t.Errorf("%s: got %+v and %v, want unchecked %q", n.Self(), s.Pairs, err, why)
		}
	}
}

var pathOf = map[harness.Mode]string{harness.Pooled: "mapped", harness.Named: "mapped", harness.Ring: "ring", harness.Direct: "direct"}

func TestAChangedByteFailsItsRoomOnEveryPath(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		w.Config = func(host string, c *node.Config) {
			if c.Paths = nil; host == prefillHost {
				c.Verify = "all"
			}
		}
		path := pathOf[w.Mode]
		d := newDamaging(w, w.Mode)
		d.unchecked("")
		sent, received := d.damage()
		want := "component v from p/tp0 arrived changed at d/tp0, by " + path + " over mem"
		for _, r := range []node.Result{sent, received} {
			if !errors.Is(r.Err(), node.ErrCorrupt) || !strings.Contains(r.Cause, want) {
				t.Errorf("got %v, want %q", r.Err(), want)
			}
		}
		d.counts(path, "different", 1)
		d.Complete(d.Carry(d.ask(), true))
		d.counts(strings.Replace(path, "direct", "ring", 1), "equal", 1)
		d.AtRest()
	})
}

func TestUnlikeRanksPagesAndLayoutsRaiseNoFalseAlarm(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		w.Config = verifyAll
		const tokens = 16_001 // more pages than one order can list
		model := kv.Model{ID: "m", Components: []kv.Component{
			{Name: "k", Kind: kv.Paged, Layers: []int{0, 1}, Heads: 2, HeadBytes: 16, DType: kv.UINT8},
			{Name: "v", Kind: kv.Paged, Layers: []int{0, 1}, Heads: 2, HeadBytes: 16, DType: kv.UINT8},
		}}
		g := &gpus{t: t, Pair: &harness.Pair{Cluster: w, Nodes: []*harness.Member{w.Start("p", prefillHost), w.Start("d", decodeHost)}}}
		g.Prefill = w.AttachInstance("p", harness.Layout(t, model, 2, 2, 16, kv.HND, 1024), true, g.Nodes[0])
		g.Decode = w.Attach(g.Nodes[1], "d", harness.Layout(t, model, 1, 1, 1, kv.NHD, tokens), kv.Rank{}, false)
		g.Complete(g.Carry(harness.Ask{Room: 1, Prefix: 3, Length: tokens}, false))
		g.counts(pathOf[w.Mode], "equal", 1)
	})
}

func TestAnUncheckedPairSaysWhyAndCanBeRefused(t *testing.T) {
	off := func(c *node.Config) { c.Verify = "off" }
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		g := newGPUs(w, harness.Pooled, harness.Pooled, interleaved)
		g.Complete(g.Carry(g.ask(), true))
		g.unchecked("")
		g.counts("mapped", "equal", 1)
	})
	for host, side := range map[string]string{prefillHost: "prefill", decodeHost: "decode"} {
		why := side + ": the setting verify is off"
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			w.Config = on(host, off)
			g := newGPUs(w, harness.Ring, harness.Ring, interleaved)
			g.carries("ring")
			g.unchecked(why)
			g.counts("ring", "unchecked", 1)
		})
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			w.Config = func(at string, c *node.Config) {
				if c.Require = []string{"verified"}; at == host {
					c.Verify, c.Require = "off", nil
				}
			}
			g := newGPUs(w, harness.Ring, harness.Ring, interleaved)
			g.shows("waiting", "ring", "")
			g.refuses("rooms: got unchecked, want verified (setting require): " + why)
		})
	}
}

func TestADamagingCardIsLeftForEverLongerPausesUntilItHasWorkedForAnHour(t *testing.T) {
	extent.Rare(t, "hours of virtual time")
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		w.Config = func(_ string, c *node.Config) { c.Links.KeepOpen = true }
		d := newDamaging(w, harness.Direct)
		pauses := func(pause time.Duration) {
			t.Helper()
			d.damage()
			d.shows("ready", "ring", fmt.Sprintf("a cache arrived changed; it is tried again after %v", pause))
			d.carries("ring")
			time.Sleep(pause)
			d.carries("direct") // its probe passes
			d.shows("ready", "direct", "")
		}
		pauses(10 * time.Second)
		pauses(40 * time.Second)
		time.Sleep(time.Hour) // without rooms, which proves nothing
		d.carries("direct")
		pauses(160 * time.Second)
		for range 61 {
			time.Sleep(time.Minute)
			d.carries("direct")
		}
		pauses(10 * time.Second)
	})
}

func TestWithoutARingToTakeRoomsGoOnDirectAndChecked(t *testing.T) {
	for _, host := range []string{prefillHost, decodeHost} {
		for _, bar := range []func(*node.Config){
			func(c *node.Config) { c.Paths = []string{"direct"} },
			func(c *node.Config) { c.Require = []string{"direct"} },
		} {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				w.Config = on(host, bar)
				d := newDamaging(w, harness.Direct)
				d.damage()
				d.shows("ready", "direct", "")
				d.carries("direct")
				d.counts("direct", "different", 1)
				d.counts("direct", "equal", 1)
			})
		}
	}
}

func TestADirectRoomWaitsForAnEngineThatCompilesAndNamesOneThatHasStopped(t *testing.T) {
	for _, side := range []string{"p", "d"} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			w.Config = func(_ string, c *node.Config) { c.Links.KeepOpen = true }
			g := newGPUs(w, harness.Direct, harness.Direct, interleaved)
			g.carries("direct")
			e := map[string]*harness.Engine{"p": g.Prefill[0], "d": g.Decode}[side]
			stopFor := func(d time.Duration) {
				e.Stop(true)
				time.AfterFunc(d, func() { e.Stop(false) })
			}
			stopFor(20 * time.Second)
			g.carries("direct")
			stopFor(6 * time.Minute)
			q := g.ask()
			q.Wait = 10 * time.Minute
			sent, received := g.Carry(q, true)
			for _, r := range append(sent, received) {
				if want := e.ID().String() + " has checksummed nothing of its cache for 5m0s"; !strings.Contains(r.Cause, want) || !errors.Is(r.Err(), node.ErrTransport) {
					t.Errorf("got %v, want %q", r.Err(), want)
				}
			}
			g.carries("direct")
			g.AtRest()
		})
	}
}

func TestAPairIsUncheckedAtEveryNodeIfOneRankIs(t *testing.T) {
	for _, side := range []string{"prefill", "decode"} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			const strict, lax = "10.0.0.1", "10.0.0.2"
			w.Mode, w.Config = harness.Ring, func(host string, c *node.Config) {
				switch host {
				case strict:
					c.Require = []string{"verified"}
				case lax:
					c.Verify = "off"
				}
			}
			_, nodes := w.AttachAll("split", harness.Layout(t, harness.SmallModel(), 2, 1, 16, kv.NHD, 8), 1, side == "prefill")
			_, others := w.AttachAll("other", harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 8), 3, side != "prefill")
			time.Sleep(5 * time.Second)
			for _, n := range append(nodes, others...) {
				s, err := n.Status(w.Ctx(time.Second))
				if err != nil {
					t.Fatal(err)
				}
				p, why := s.Pairs[0], side+": the setting verify is off"
				if len(p.Paths) != 1 || p.Paths[0].Unchecked != why {
					t.Errorf("%s: got %+v, want unchecked %q", n.Self(), p.Paths, why)
				}
				if n != nodes[1] && p.State.String() != "waiting" { // prefill nodes do not report to each other
					t.Errorf("%s: got %s, want waiting", n.Self(), p.State)
				}
			}
		})
	}
}
