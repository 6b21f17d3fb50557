package failures

import (
	"fmt"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/fabric"
	"kvferry/tests/support/harness"
)

// A decode node replaces its engine and must announce the change to seven idle peers. Six peers that do not
// answer must not delay the announcement to the healthy one. The node contacts its peers in random order, so
// each peer takes a turn as the healthy one.
func TestSilentIdlePeersDoNotDelayAHealthyPair(t *testing.T) {
	for _, fault := range []string{"none", "crashed", "cut"} {
		for healthy := range 7 {
			t.Run(fmt.Sprint(fault, " ", healthy), func(t *testing.T) {
				extent.OneIn(t, 4)
				harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
					layout := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 16)
					at := w.Start("d", "10.0.0.1")
					d := w.Attach(at, "d", layout, kv.Rank{}, false)
					var p *harness.Engine
					var silent []*harness.Member
					for i := range 7 {
						m := w.Start(fmt.Sprint("p", i), fmt.Sprintf("10.0.0.%d", i+2))
						if i == healthy {
							p = w.Attach(m, "p", layout, kv.Rank{}, true)
						} else {
							w.Attach(m, fmt.Sprint("q", i), layout, kv.Rank{}, true)
							silent = append(silent, m)
						}
					}
					time.Sleep(10 * time.Second)
					w.WaitIdle()
					for _, m := range silent {
						switch fault {
						case "crashed":
							w.Crash(m)
						case "cut":
							w.Net.CutMessages(at.Host, m.Host)
						}
					}
					go d.Detach(w.Ctx(time.Minute))
					time.Sleep(10 * time.Millisecond)
					since := time.Now()
					o := &harness.Instances{Cluster: w, Prefill: []*harness.Engine{p}}
					o.Decode = w.AttachInstance("d", layout, false, at)
					attached := time.Since(since)
					if o.Completes(harness.Ask{Room: 1, Length: 64}); time.Since(since)-attached > time.Second {
						t.Errorf("the first room took %v, after %v for the attachment", time.Since(since)-attached, attached)
					}
					w.Net.HealAll()
				})
			})
		}
	}
}

// In a short partition, gossip on node b may remove node a, although gossip on node a keeps node b. Node b has
// then forgotten node a and has no reason to contact it. Node a must still learn that node b's engine has
// changed. Gossip is random, so several durations are tried.
func TestAForgottenNodeLearnsOfChangedEngines(t *testing.T) {
	for _, a := range []string{"observer", "former prefill"} {
		for lasts := time.Duration(0); lasts <= 12*time.Second; lasts += 2 * time.Second {
			t.Run(fmt.Sprint(a, " ", lasts), func(t *testing.T) {
				extent.OneIn(t, 4)
				harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
					w.Config = func(_ string, c *node.Config) { c.Links.AllEngines = a == "observer" && c.Name == "a" }
					o := harness.NewOne(w)
					w.Start("c", "10.0.0.3")
					w.Start("d", "10.0.0.4")
					layout := harness.Layout(t, harness.SmallModel(), 2, 1, 16, kv.NHD, 16)
					old := w.Attach(o.B, "e", layout, kv.Rank{}, false)
					o.P.Detach(w.Ctx(time.Minute))
					time.Sleep(10 * time.Second)
					w.Net.SetFaults(fabric.DefaultFaults)
					w.Net.Split([]string{o.A.Host}, []string{o.B.Host, "10.0.0.3", "10.0.0.4"})
					time.Sleep(lasts)
					w.Net.HealAll()
					time.Sleep(time.Minute)
					current := w.Attach(o.B, "e", layout, kv.Rank{TP: 1}, false)
					old.Detach(w.Ctx(time.Minute))
					if time.Sleep(5 * time.Minute); knows(w, o.A, old) {
						t.Error("a still lists the detached engine")
					}
					if a == "observer" && !knows(w, o.A, current) {
						t.Error("a does not list the new engine")
					}
					c := node.EngineConfig{Instance: "e", Layout: layout, Memory: old.Memory}
					if _, err := o.A.AttachDecode(w.Ctx(time.Minute), c); err != nil {
						t.Errorf("a refuses the free rank: %v", err)
					}
				})
			})
		}
	}
}
