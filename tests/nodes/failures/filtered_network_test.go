package failures

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// A firewall blocks either streams or packets to a node. Without streams, gossip still sees the node
// alive, but a pair in use stops being ready within three seconds, and requests fail with the reason.
// Without packets, gossip falls back to streams: the node stays a member, and each node warns at most
// once.
func TestBlockedStreamsOrPacketsAreReportedWithoutFlapping(t *testing.T) {
	t.Run("no streams", func(t *testing.T) {
		harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
			f := newFive(w)
			d := f.nodes["d"]
			used := &harness.Pair{Cluster: w, Decode: f.engines["d"], Prefill: []*harness.Engine{f.engines["q"]}}
			used.Complete(used.Carry(harness.Ask{Room: 9, Length: 32, From: "q"}, true))
			stop := f.keepBusy([]string{"q"}, "e", 1<<20)
			for _, m := range f.nodes {
				if m != d {
					w.Net.CutStreams(m.Host, d.Host)
					w.Net.CutMessages(m.Host, d.Host)
				}
			}
			f.stalled.Store(d.Host, time.Now().Add(time.Hour))
			time.Sleep(3 * time.Second)
			s, err := f.nodes["q"].Status(w.Ctx(time.Second))
			if err != nil {
				t.Fatal(err)
			}
			for _, p := range s.Pairs {
				if ready := fmt.Sprint(p.State) == "ready"; ready != (p.Decode == "e") {
					t.Errorf("%s and %s are %v: %v", p.Prefill, p.Decode, p.State, p.Reasons)
				}
			}
			got := (&harness.Pair{Cluster: w, Decode: f.engines["d"]}).Receive(harness.Ask{Room: 1, Length: 32, From: "q", Wait: 5 * time.Second})
			if got.Complete || !strings.Contains(got.Cause, "no answer from node q#") {
				t.Errorf("decode ended with %+v, want a cause that names the unreachable node", got)
			}
			// The links to p are idle. The first room finds the fault, and the second waits for the pair.
			const want = "no answer from node p"
			for i := range 2 {
				got := used.Receive(harness.Ask{Room: uint64(2 + i), Length: 32, Wait: 3 * time.Second})
				if got.Complete || !strings.Contains(got.Cause, want) {
					t.Errorf("room %d from p ended with %+v, want a cause with %q", i, got, want)
				}
			}
			if n := stop(); n < 40 {
				t.Errorf("only %d unrelated rooms completed", n)
			}
			if n := len(f.nodes["q"].Members()); n != 5 {
				t.Errorf("%d members, want 5", n)
			}
			f.stalled.Clear()
			w.Net.HealAll()
		})
	})
	t.Run("no packets", func(t *testing.T) {
		harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
			core, logs := observer.New(zap.InfoLevel)
			f := newFiveWith(w, func(_ string, c *node.Config) { c.Log = zap.New(core) })
			logs.TakeAll()
			for _, m := range f.nodes {
				if m != f.nodes["d"] {
					w.Net.CutPackets(m.Host, f.nodes["d"].Host)
				}
			}
			time.Sleep(time.Minute)
			logged := map[string]int{}
			for _, e := range logs.All() {
				if e.Level >= zap.WarnLevel || strings.HasPrefix(e.Message, "member") {
					logged[e.Message]++
				}
			}
			t.Log(logged)
			for text, n := range logged {
				if n > len(f.nodes) || strings.HasPrefix(text, "member") {
					t.Errorf("%d times: %s", n, text)
				}
			}
			if len(logged) == 0 {
				t.Error("no node logged a warning")
			}
			o := &harness.Pair{Cluster: w, Prefill: []*harness.Engine{f.engines["q"]}, Decode: f.engines["d"]}
			o.Complete(o.Carry(harness.Ask{Room: 1, Length: 64, From: "q"}, true))
		})
	})
}

// Caller handles are local to a node; messages carry only the room ID that both sides were given. Of
// four prefill ranks with identical data, those not chosen to write free their pages as promptly as the
// writers do. A message for an unknown room is answered and changes nothing.
func TestEveryMessageCarriesTheSharedRoomID(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		answers, others := &tally{}, &tally{}
		w.Config = func(_ string, c *node.Config) {
			tap(c, func(e *messages.Envelope) {
				switch r := e.GetRoom(); {
				case r == nil:
				case r.GetRoom() == 99:
					answers.add(fmt.Sprintf("%T", r.Unwrap()))
				case r.GetRoom() != 1<<40:
					others.add(fmt.Sprint(r.GetRoom()))
				}
			})
		}
		mla := kv.Model{ID: "mla", Components: []kv.Component{{Name: "latent", Kind: kv.Paged, Layers: []int{0, 1, 2}, Heads: 1, HeadBytes: 576, DType: kv.BF16}}}
		a, b, c := w.Start("a", "10.0.0.1"), w.Start("b", "10.0.0.2"), w.Start("c", "10.0.0.3")
		o := &harness.Instances{
			Cluster: w,
			Prefill: w.AttachInstance("p", harness.Layout(t, mla, 4, 1, 16, kv.NHD, 64), true, a, b),
			Decode:  w.AttachInstance("d", harness.Layout(t, mla, 2, 1, 16, kv.NHD, 64), false, c),
		}
		for n, e := range o.Prefill { // make the ranks' handle counters differ
			for range n {
				_, _ = e.Holding(w.Ctx(time.Second))
				if s, err := e.Open(w.Ctx(time.Second), node.SendRequest{Room: 1 << 40, Attempt: 1, Tokens: 1, Wait: time.Second}); err == nil {
					s.Abort("only to be counted")
					s.Free()
				}
			}
		}
		if err := c.WaitPaired(w.Ctx(30*time.Second), "p", "d"); err != nil {
			t.Fatal(err)
		}
		since := time.Now()
		sent, received := o.Carry(harness.Ask{Room: 7, Length: 64})
		excused := 0
		for n, r := range append(sent, received...) {
			if !r.Complete {
				t.Errorf("caller %d: %s", n, r.Cause)
			}
			if r.Excused {
				excused++
			}
		}
		time.Sleep(time.Second - time.Since(since))
		for n, e := range o.Prefill {
			if h, err := e.Holding(w.Ctx(time.Second)); err != nil || h.PagesFree != h.PagesTotal {
				t.Errorf("prefill rank %d holds pages a second later: %+v, %v", n, h, err)
			}
		}
		if excused == 0 && w.Mode == harness.Pooled || len(others.n) != 1 || others.of("7") == 0 {
			t.Errorf("%d ranks were not chosen; rooms on the wire: %s, want 7 alone", excused, others.all())
		}
		from, to := o.Prefill[0], o.Decode[0]
		w.Deliver(c, a, to, messages.NewRoom(messages.RoomID{Room: 99}, from.ID(), to.ID(), &messages.Done{}))
		time.Sleep(time.Second)
		if answers.of("*messages.Answer") != 1 {
			t.Errorf("a message of an unknown room was answered by %s, want one answer", answers.all())
		}
		o.AtRest()
	})
}
