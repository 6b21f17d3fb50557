package failures

import (
	"fmt"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/actors"
	"kvferry/actors/peers"
	"kvferry/tests/support/harness"
)

// A link that fails while gossip still lists the node restarts with an actor of the same name. The
// supervisor must always track the current actor, so that it can stop it when the node dies.
func TestARepeatedlyLostLinkEndsWithItsNode(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		core, logs := observer.New(zap.ErrorLevel)
		w.Log = w.Log.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core { return zapcore.NewTee(c, core) }))
		a := w.Start("a", "10.0.0.1")
		all := []*harness.Member{a}
		for i := range 8 {
			all = append(all, w.Start(fmt.Sprint("n", i), fmt.Sprintf("10.0.0.%d", i+2)))
			time.Sleep(5 * time.Second)
		}
		// The supervisor must not restart a link while it loops over its Go map of peers. To expose that bug,
		// crash some nodes, which frees slots in the map. A restarted link may then get a slot that the loop
		// has yet to visit.
		for _, m := range all[1:6] {
			w.Crash(m)
		}
		time.Sleep(time.Minute)
		for _, b := range all[6:] {
			system := a.Fabric.System() // nodes without engines open a link only on request
			system.Root.Send(system.NewLocalPID(actors.Names{}.Peer(peers.Name(b.Self()))), &actors.UseLink{Node: b.Self()})
			time.Sleep(time.Second)
			w.Net.Cut(a.Host, b.Host)
			w.Data.Cut(a.Host, b.Host)
			time.Sleep(10 * time.Second) // unreachable after 3 s; the other nodes still reach both
			w.Net.Heal(a.Host, b.Host)
			w.Data.Heal(a.Host, b.Host)
			time.Sleep(10 * time.Second)
		}
		if errs := logs.FilterFieldKey("peer").All(); len(errs) > 0 {
			t.Errorf("%d times: %s %v", len(errs), errs[0].Message, errs[0].ContextMap())
		}
		b := all[8]
		link := actors.Names{}.Peer(peers.Name(b.Self()))
		if _, ok := a.Fabric.System().ProcessRegistry.GetLocal(link); !ok {
			t.Fatalf("a has no actor %s for b", link)
		}
		w.Crash(b)
		time.Sleep(time.Minute)
		if _, ok := a.Fabric.System().ProcessRegistry.GetLocal(link); ok {
			t.Errorf("a still has the actor %s for b, which is dead", link)
		}
	})
}

// Providers reject generations older than a fenced one. If a restarted link began again at generation 1,
// it would need one attempt for each earlier generation, with growing backoff. A pair with many
// generations must heal as fast as any other.
func TestAPartitionHealsSoonWhateverWasFencedBefore(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		p := harness.NewPair(w)
		p.Wait()
		hosts := []string{"10.0.0.1", "10.0.0.2"}
		data := func(change func(a, b string)) {
			for _, h := range hosts {
				change(h, "10.0.0.3")
			}
		}
		for range 12 { // each cut starts a new generation
			data(w.Data.Cut)
			time.Sleep(time.Second)
			data(w.Data.Heal)
			time.Sleep(20 * time.Second)
		}
		for range 3 {
			w.Net.Split(hosts, []string{"10.0.0.3"})
			data(w.Data.Cut)
			time.Sleep(time.Minute) // longer than gossip remembers the dead
			w.Net.HealAll()
			data(w.Data.Heal)
			since := time.Now()
			p.Wait()
			if took := time.Since(since); took > 7*time.Second { // Rejoin is 5 s, plus the handshake and the session
				t.Errorf("healed after %v", took)
			} else {
				t.Logf("healed after %v", took)
			}
		}
		p.AtRest()
	})
}
