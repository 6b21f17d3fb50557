package rooms

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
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

// engineLimit is SGLang's time-out.
const engineLimit = 300 * time.Second

// ailing is a pair on a network that a test makes sick.
type ailing struct {
	*gpus
	path    string
	swallow atomic.Bool // no write lands, apart from probes
}

// eachAiling runs a test with a pair on each path, which has carried a room.
func eachAiling(t *testing.T, peerTimeout time.Duration, test func(*testing.T, *ailing)) {
	for path, mode := range map[string]harness.Mode{
		"pooled": harness.Pooled, "mapped": harness.Named, "ring": harness.Ring, "direct": harness.Direct, "peer": harness.Ring, "fabric": harness.Ring,
	} {
		t.Run(path, func(t *testing.T) {
			harness.TestLossIn(t, []harness.Mode{mode}, func(t *testing.T, w *harness.Cluster) {
				a := &ailing{path: path}
				w.PeerTimeout = peerTimeout
				w.Fate = a.fate
				if a.linked() {
					newLinked(w, "ring,"+path)
				}
				a.gpus = newGPUs(w, mode, mode, interleaved)
				a.Complete(a.Carry(a.patient(), true))
				test(t, a)
			})
		})
	}
}

func (a *ailing) linked() bool { return a.path == "peer" || a.path == "fabric" }

func (a *ailing) fate(_, _ string, w *rdma.Write) mem.Fate {
	if a.swallow.Load() && !isProbe(w) {
		return mem.Fate{Delay: time.Minute}
	}
	return mem.Fate{}
}

func (a *ailing) patient() harness.Ask {
	q := a.ask()
	q.Wait = engineLimit
	return q
}

func (a *ailing) mend() {
	a.swallow.Store(false)
	a.Cluster.Net.HealAll()
	a.Cluster.Data.Heal(prefillHost, decodeHost)
}

// openRoom is a room that both sides have opened.
type openRoom struct {
	harness.Ask
	send    harness.Send
	receive harness.Receive
}

func (a *ailing) open() openRoom {
	q := a.patient()
	h := openRoom{Ask: q}
	var err error
	if h.send, err = a.Prefill[0].Open(a.Cluster.Ctx(time.Minute), node.SendRequest{Room: q.Room, Tokens: q.Length, Wait: q.Wait}); err != nil {
		a.t.Fatal(err)
	}
	if h.receive, err = a.Decode.Receive(a.Cluster.Ctx(time.Minute), node.ReceiveRequest{Room: q.Room, Prefill: "p", Length: q.Length, Wait: q.Wait}); err != nil {
		a.t.Fatal(err)
	}
	a.Prefill[0].Fill(q.Room, h.send.Place(), 0, q.Length)
	time.Sleep(100 * time.Millisecond)
	return h
}

func (a *ailing) result(of harness.Receive) node.Result {
	got, _ := of.Wait(a.Cluster.Ctx(time.Hour))
	of.Free()
	return got
}

func (a *ailing) completes(h openRoom) {
	a.t.Helper()
	sent := a.result(h.send)
	a.Decode.Check(h.Room, h.receive.Place(), 0, h.Length)
	a.Complete([]node.Result{sent}, a.result(h.receive))
}

// blamesNetwork requires that a request ends in time, and for the right reason.
func blamesNetwork(t *testing.T, which string, wait func() node.Result) {
	began := time.Now()
	got := wait()
	if took := time.Since(began); took > 75*time.Second || !strings.Contains(got.Cause, "network") || strings.Contains(got.Cause, "busy") {
		t.Errorf("%s: got %+v after %v, want a failure that names the network within 75s", which, got, took)
	}
}

var outages = map[string]func(*ailing){
	"no data connection":  func(a *ailing) { a.Cluster.Data.Cut(prefillHost, decodeHost) },
	"no messages":         func(a *ailing) { a.Cluster.Net.CutMessages(prefillHost, decodeHost) },
	"large writes vanish": func(a *ailing) { a.swallow.Store(true) },
}

func TestAnOutageEndsTheRequestsThatNeedThePeer(t *testing.T) {
	for name, begin := range outages {
		t.Run(name, func(t *testing.T) {
			eachAiling(t, 0, func(t *testing.T, a *ailing) {
				if a.linked() && name == "large writes vanish" {
					begin(a) // these paths write nothing, so it is no outage for them
					a.Complete(a.Carry(a.patient(), true))
					a.AtRest()
					return
				}
				rooms := map[string]openRoom{"computed at once": a.open(), "computed later": a.open(), "never computed": a.open()}
				begin(a)
				var all sync.WaitGroup
				for name, h := range rooms {
					all.Go(func() { blamesNetwork(t, name+", at prefill", func() node.Result { return a.result(h.send) }) })
					all.Go(func() { blamesNetwork(t, name+", at decode", func() node.Result { return a.result(h.receive) }) })
				}
				for _, h := range []openRoom{rooms["computed at once"], rooms["computed later"]} {
					h.send.Chunk(h.Length)
					time.Sleep(25 * time.Second)
				}
				all.Wait()
				for i := range a.Nodes {
					if want := "kvferry_lost_servers_total 0"; !strings.Contains(a.metrics(i), want) {
						t.Errorf("the metrics of node %d lack %q", i, want)
					}
				}
				time.Sleep(time.Second)
				if regexp.MustCompile(`class="peer".* [1-9]`).MatchString(a.metrics(1)) {
					t.Error("decode counts failures in the class peer, want none")
				}
				a.mend()
				time.Sleep(10 * time.Second)
				a.Complete(a.Carry(a.patient(), true))
				a.AtRest()
			})
		})
	}
}

// The link is down, and its last use is long ago, when the first request comes.
func TestRequestsThatComeDuringAnOutageEndToo(t *testing.T) {
	extent.Slow(t)
	for _, name := range []string{"no data connection", "no messages"} {
		t.Run(name, func(t *testing.T) {
			eachAiling(t, 0, func(t *testing.T, a *ailing) {
				time.Sleep(25 * time.Second)
				outages[name](a)
				time.Sleep(15 * time.Second)
				var all sync.WaitGroup
				for i := range 5 {
					q := a.patient()
					all.Go(func() { blamesNetwork(t, fmt.Sprint("request ", i), func() node.Result { return a.Receive(q) }) })
					time.Sleep(20 * time.Second)
				}
				all.Wait()
			})
		})
	}
}

func TestAnOutageLeavesACacheToAnotherDecodeServer(t *testing.T) {
	eachAiling(t, 0, func(t *testing.T, a *ailing) {
		w := a.Cluster
		other := &harness.Pair{Cluster: w, Decode: w.Attach(w.Start("e", "10.0.0.3"), "e", a.Decode.Layout, kv.Rank{}, false)}
		needy, unclaimed := a.open(), a.patient()
		sent := make(chan []node.Result)
		go func() { sent <- a.Send(unclaimed) }()
		outages["no data connection"](a)
		blamesNetwork(t, "the granted request", func() node.Result { return a.result(needy.send) })
		a.result(needy.receive)
		received := other.Receive(unclaimed)
		a.Complete(<-sent, received)
	})
}

// The pause meets one room between two chunks, one whose parts wait for decode's engine, and one that has sent nothing.
func TestALongPeerTimeoutOutlastsALongPause(t *testing.T) {
	extent.Rare(t, "long pauses in virtual time")
	for name, cut := range map[string]func(*ailing){
		"everything":   func(a *ailing) { a.pause() },
		"from prefill": func(a *ailing) { a.Cluster.Net.CutOneWay(prefillHost, decodeHost) },
		"from decode":  func(a *ailing) { a.Cluster.Net.CutOneWay(decodeHost, prefillHost) },
		"only data":    outages["large writes vanish"],
	} {
		t.Run(name, func(t *testing.T) {
			eachAiling(t, time.Minute, func(t *testing.T, a *ailing) {
				begun, unscattered, fresh := a.open(), a.open(), a.open()
				begun.send.Chunk(21)
				time.Sleep(time.Second)
				a.stopDecodeFor(time.Second)
				unscattered.send.Chunk(unscattered.Length)
				time.Sleep(100 * time.Millisecond)
				cut(a)
				begun.send.Chunk(begun.Length)
				fresh.send.Chunk(fresh.Length)
				time.Sleep(40 * time.Second)
				a.mend()
				for _, h := range []openRoom{begun, unscattered, fresh} {
					a.completes(h)
				}
			})
		})
	}
}

func (a *ailing) pause() {
	a.swallow.Store(true)
	a.Cluster.Net.Cut(prefillHost, decodeHost)
}

func (a *ailing) stopDecodeFor(d time.Duration) {
	if a.path != "pooled" && a.path != "mapped" {
		a.Decode.Stop(true)
		time.AfterFunc(d, func() { a.Decode.Stop(false) })
	}
}

func TestPausesWithTrafficBetweenThemAreNoOutage(t *testing.T) {
	extent.Slow(t)
	eachAiling(t, 0, func(t *testing.T, a *ailing) {
		slow := a.open()
		for range 8 {
			h := a.open()
			a.pause()
			h.send.Chunk(h.Length)
			time.Sleep(10 * time.Second)
			a.mend()
			a.completes(h)
			time.Sleep(2 * time.Second)
		}
		slow.send.Chunk(slow.Length)
		a.completes(slow)
	})
}

func TestShortStopsBesideABusyEngineAreNoOutage(t *testing.T) {
	eachAiling(t, 0, func(t *testing.T, a *ailing) {
		slow := a.open()
		for range 12 {
			a.pause()
			time.Sleep(3 * time.Second)
			a.mend()
			time.Sleep(5 * time.Second)
		}
		slow.send.Chunk(slow.Length)
		a.completes(slow)
	})
}
