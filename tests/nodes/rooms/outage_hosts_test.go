package rooms

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// fourHosts has two hosts for each server. Each prefill rank writes to only one of decode's.
type fourHosts struct {
	harness.Instances
	hosts map[string]string
	rooms uint64
}

func newFourHosts(w *harness.Cluster) *fourHosts {
	layout := harness.Layout(w.T, harness.SmallModel(), 2, 1, 21, interleaved, 64)
	prefill, p := w.AttachAll("p", layout, 1, true)
	decode, d := w.AttachAll("d", layout, 11, false)
	f := &fourHosts{
		Instances: harness.Instances{Cluster: w, Prefill: prefill, Decode: decode},
		hosts:     map[string]string{"p0": p[0].Host, "p1": p[1].Host, "d0": d[0].Host, "d1": d[1].Host},
	}
	f.Completes(f.ask())
	return f
}

func (f *fourHosts) ask() harness.Ask {
	f.rooms++
	return harness.Ask{Room: f.rooms, Length: 105, Wait: engineLimit}
}

func TestLinksThatSeeNoCacheOutlastPausesToo(t *testing.T) {
	harness.TestLossIn(t, []harness.Mode{harness.Named}, func(t *testing.T, w *harness.Cluster) {
		w.Config = func(_ string, c *node.Config) { c.Links.KeepOpen = true } // as steady load does
		f := newFourHosts(w)
		for range 6 {
			time.AfterFunc(300*time.Microsecond, func() { // the next room's grants have just arrived
				w.Net.Split([]string{f.hosts["p0"], f.hosts["p1"]}, []string{f.hosts["d0"], f.hosts["d1"]})
			})
			time.AfterFunc(10*time.Second, w.Net.HealAll)
			for until := time.Now().Add(15 * time.Second); time.Now().Before(until); time.Sleep(time.Second) {
				f.Completes(f.ask())
			}
		}
	})
}

func TestOneDeadLinkEndsARequestOnAllOfDecodesHosts(t *testing.T) {
	for _, link := range [][2]string{{"p0", "d1"}, {"p1", "d1"}, {"p1", "d0"}, {"d0", "d1"}} {
		for _, what := range []string{"data", "messages"} {
			t.Run(fmt.Sprint(link, what), func(t *testing.T) {
				extent.OneIn(t, 3)
				harness.TestLossIn(t, []harness.Mode{harness.Named}, func(t *testing.T, w *harness.Cluster) {
					f := newFourHosts(w)
					a, b := f.hosts[link[0]], f.hosts[link[1]]
					map[string]func(a, b string){"data": w.Data.Cut, "messages": w.Net.CutMessages}[what](a, b)
					time.Sleep(5 * time.Second)
					for range 2 {
						q := f.ask()
						var all sync.WaitGroup
						for _, e := range f.Decode {
							rank := &harness.Pair{Cluster: w, Decode: e}
							all.Go(func() { blamesNetwork(t, e.Rank.String(), func() node.Result { return rank.Receive(q) }) })
						}
						all.Wait()
					}
					w.Net.HealAll()
					w.Data.Heal(a, b)
					time.Sleep(15 * time.Second)
					f.Completes(f.ask())
				})
			})
		}
	}
}

// spareWay is a second provider.
type spareWay struct{ rdma.Provider }

func (spareWay) Name() string { return "tcp" }

// The room has more writes for each of decode's hosts than fit in its window.
func TestTheSickLinksOfOneRoomFallBackTogether(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		var sick atomic.Bool
		w.Mode = harness.Named
		w.Config = func(host string, c *node.Config) {
			c.Rooms.WriteBytes = 512
			c.Embed.Providers = append(c.Embed.Providers, spareWay{w.Data.Provider(host + "-tcp")})
		}
		w.Fate = func(from, _ string, _ *rdma.Write) mem.Fate {
			if sick.Load() && !strings.HasSuffix(from, "-tcp") {
				return mem.Fate{Delay: time.Minute}
			}
			return mem.Fate{}
		}
		pair := harness.Instances{Cluster: w}
		pair.Prefill, _ = w.AttachAll("p", harness.Layout(t, harness.SmallModel(), 1, 1, 21, interleaved, 64), 1, true)
		pair.Decode, _ = w.AttachAll("d", harness.Layout(t, harness.SmallModel(), 4, 1, 21, interleaved, 64), 11, false)
		pair.Completes(harness.Ask{Room: 1, Length: 105})
		time.Sleep(15 * time.Second)
		sick.Store(true)
		began := time.Now()
		pair.Completes(harness.Ask{Room: 2, Length: 105, Wait: engineLimit})
		if took := time.Since(began); took > 22*time.Second {
			t.Errorf("the room took %v, want at most four silences of 5s", took)
		}
	})
}
