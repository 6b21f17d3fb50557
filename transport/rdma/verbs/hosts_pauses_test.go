package verbs_test

import (
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/tests/support/extent"
	"kvferry/tests/support/fabric"
	"kvferry/transport/rdma/verbs"
)

// pause says which traffic stands still.
type pause struct {
	cards     bool // RDMA packets are lost
	portsDown bool // the same, and the hosts see it
	streams   bool // the TCP connections of the providers
	control   bool // gossip and messages

	fromPrefill, fromDecode bool
}

var pauses = map[string]pause{
	"all":               {cards: true, streams: true, control: true, fromPrefill: true, fromDecode: true},
	"all-from-prefill":  {cards: true, streams: true, control: true, fromPrefill: true},
	"all-from-decode":   {cards: true, streams: true, control: true, fromDecode: true},
	"data":              {cards: true, streams: true, fromPrefill: true, fromDecode: true},
	"rdma":              {cards: true, fromPrefill: true, fromDecode: true},
	"rdma-from-prefill": {cards: true, fromPrefill: true},
	"rdma-from-decode":  {cards: true, fromDecode: true},
	"ports-of-prefill":  {portsDown: true, fromPrefill: true},
	"ports-of-decode":   {portsDown: true, fromDecode: true},
	"all-but-rdma":      {streams: true, control: true, fromPrefill: true, fromDecode: true},
	"streams":           {streams: true, fromPrefill: true, fromDecode: true},
}

// demands holds the settings that allow a fallback, and those that forbid one.
var demands = map[string]settings{
	"default":        {TCP: true},
	"no-tcp":         {},
	"require-verbs":  {TCP: true, Require: []string{"verbs"}},
	"require-direct": {TCP: true, Require: []string{"direct"}},
	"paths-direct":   {TCP: true, Paths: []string{"direct"}},
}

// set begins or ends a pause.
func (h *hosts) set(p pause, paused bool) {
	h.cluster.Log.Info(fmt.Sprintf("TEST: %+v: paused %t", p, paused))
	faults := fabric.DefaultFaults
	faults.Hold = true
	h.cluster.Net.SetFaults(faults)
	for _, way := range []struct {
		applies  bool
		from, to *side
	}{{p.fromPrefill, h.prefill, h.decode}, {p.fromDecode, h.decode, h.prefill}} {
		if !way.applies {
			continue
		}
		from, to := way.from.node.Host, way.to.node.Host
		way.from.SetMute(paused && p.cards)
		way.from.HoldChannels(paused && p.streams)
		for _, rail := range all8 {
			way.from.SetDown(rail, paused && p.portsDown)
		}
		if paused && p.streams {
			h.cluster.Data.Cut(from+"-tcp", to+"-tcp")
		}
		if paused && p.control {
			h.cluster.Net.CutOneWay(from, to)
		}
		if !paused {
			h.cluster.Data.Heal(from+"-tcp", to+"-tcp")
			h.cluster.Net.Heal(from, to)
		}
	}
}

// moveThrough runs requests until a few seconds after a pause has ended. begin must call its argument to begin the pause.
func (h *hosts) moveThrough(p pause, length time.Duration, begin func(func())) {
	var over atomic.Bool
	begin(func() {
		h.set(p, true)
		time.AfterFunc(length, func() { h.set(p, false) })
		time.AfterFunc(length+3*time.Second, func() { over.Store(true) })
	})
	for began := time.Now(); !over.Load(); time.Sleep(time.Second) {
		if time.Since(began) > 2*time.Minute {
			h.t.Fatal("the pause has not begun")
		}
		h.move(4, 2)
	}
}

func atOnce(f func()) { f() }

// checkRecovered checks that a pair goes direct: at once if it may not fall back, and otherwise within two minutes.
func (h *hosts) checkRecovered() {
	h.t.Helper()
	if h.settings.Require == nil && h.settings.Paths == nil {
		time.Sleep(110 * time.Second)
	}
	h.site.TakeCarried()
	h.move(2)
	h.checkPath("direct", "")
	if len(h.site.TakeCarried()) == 0 {
		h.t.Error("got no bytes from GPU to GPU, want the direct path")
	}
}

func twoRanks(p verbs.Pod, c settings) setup {
	s := twins(p)
	s.Prefill.GPUs, s.Decode.GPUs, s.Settings = all8[:2], all8[:2], c
	return s
}

func TestAPauseFailsNoRequest(t *testing.T) {
	for _, name := range slices.Sorted(maps.Keys(pauses)) {
		for _, demand := range slices.Sorted(maps.Keys(demands)) {
			for _, length := range []time.Duration{4 * time.Second, 10 * time.Second} {
				t.Run(fmt.Sprint(name, ",", demand, ",", length), func(t *testing.T) {
					shortRuns(t, "all,require-direct,10s", "rdma,default,4s", "rdma-from-decode,paths-direct,10s")
					onHosts(t, twoRanks(verbs.Pod{ChunkBytes: 32 << 10}, demands[demand]), func(h *hosts) {
						h.waitPaired()
						for _, c := range []struct {
							meets string
							idle  time.Duration
							begin func(func())
						}{
							{"a probe", 0, h.site.OnNextGPUWrite},
							{"moving bytes", 0, h.site.OnNextGPUWrite},
							{"a link that wakes", time.Minute, atOnce},
						} {
							time.Sleep(c.idle)
							h.cluster.Log.Info("TEST: the pause meets " + c.meets)
							h.moveThrough(pauses[name], length, c.begin)
							h.checkRecovered()
						}
					})
				})
			}
		}
	}
}

// Where only the nearest cards accept a GPU, a pause looks at first as if none of them reached the peer.
func TestAPauseIsNotTakenForCardsThatRefuse(t *testing.T) {
	for _, name := range []string{"all", "rdma", "rdma-from-decode"} {
		for _, length := range []time.Duration{2 * time.Second, 4 * time.Second, 10 * time.Second} {
			t.Run(fmt.Sprint(name, ",", length), func(t *testing.T) {
				shortRuns(t, "rdma,4s")
				s := twoRanks(verbs.Pod{OnlyNear: true}, demands["paths-direct"])
				s.Decode.GPUs = all8[4:6]
				onHosts(t, s, func(h *hosts) {
					h.waitPaired()
					for range 2 {
						h.moveThrough(pauses[name], length, h.site.OnNextGPUWrite)
						h.checkRecovered()
					}
				})
			})
		}
	}
}

// Each pause ends a connection under the same writes, more often than they may be posted.
func TestPausesUseUpNoPosts(t *testing.T) {
	for _, name := range []string{"rdma", "data", "ports-of-decode"} {
		t.Run(name, func(t *testing.T) {
			shortRuns(t, "rdma")
			s := twins(verbs.Pod{})
			s.Prefill.GPUs, s.Decode.GPUs = all8[:1], all8[:1]
			onHosts(t, s, func(h *hosts) {
				h.waitPaired()
				var left atomic.Int32
				left.Store(4)
				var afterProbe func()
				pause := func() {
					h.set(pauses[name], true)
					time.Sleep(4 * time.Second)
					if left.Add(-1) > 0 {
						h.site.OnNextGPUWrite(afterProbe)
					}
					h.set(pauses[name], false)
				}
				afterProbe = func() { h.site.OnNextGPUWrite(pause) }
				h.site.OnNextGPUWrite(afterProbe)
				h.move(4)
				if n := left.Load(); n > 0 {
					h.t.Errorf("got a request that ended before its last %d pauses, want one that meets all", n)
				}
			})
		})
	}
}

func TestHostsReturnFromTCP(t *testing.T) {
	extent.Slow(t)
	for name, every := range map[string]time.Duration{"busy": 3 * time.Second, "idle": 2 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			onHosts(t, twoRanks(verbs.Pod{}, settings{TCP: true}), func(h *hosts) {
				h.waitPaired()
				h.move(2)
				h.set(pauses["rdma"], true)
				h.moveFor(time.Minute, every)
				if got := must(h.prefill.node.Status(h.cluster.Ctx(time.Second))).Pairs[0].Paths; got[0].Provider != "tcp" {
					h.t.Fatalf("paths: got %+v, want the provider tcp", got)
				}
				h.set(pauses["rdma"], false)
				h.moveFor(2*time.Minute, every)
				h.site.TakeCarried()
				h.move(2)
				h.checkDirect(2)
			})
		})
	}
}

// moveFor runs one request after another for some time, with gaps between them.
func (h *hosts) moveFor(d, gap time.Duration) {
	for until := time.Now().Add(d); time.Now().Before(until); time.Sleep(min(gap, time.Until(until))) {
		h.move(2)
	}
}

// pausedSetup draws hosts whose GPUs can all go direct.
func (d draws) pausedSetup() setup {
	s := setup{Wiring: d.wiring(), DecodeDials: d.oneIn(2), Settings: demands[oneOf(d, slices.Sorted(maps.Keys(demands))...)]}
	ranks := oneOf(d, 1, 1, 2, 4)
	s.Prefill = server{verbs.Pod{ChunkBytes: oneOf(d, 0, 32<<10), OnlyNear: d.oneIn(3)}, d.Perm(verbs.HostRails)[:ranks]}
	s.Decode = s.Prefill
	if s.Crossing == verbs.Routed {
		s.Decode.GPUs = d.Perm(verbs.HostRails)[:oneOf(d, 1, 2, 4)]
	}
	return s
}

// runPauses moves requests through a few pauses, which begin at any step of a request.
func (d draws) runPauses(h *hosts) {
	h.waitPaired()
	for range 3 {
		p := pauses[oneOf(d, slices.Sorted(maps.Keys(pauses))...)]
		length := oneOf(d, 4*time.Second, 10*time.Second, d.duration(100*time.Millisecond, 10*time.Second))
		after := d.duration(100*time.Microsecond, 100*time.Millisecond)
		h.moveThrough(p, length, func(f func()) { time.AfterFunc(after, f) })
		time.Sleep(d.duration(time.Second, 2*time.Minute))
	}
	h.checkRecovered()
}

// RDMA connects, but passes only single packets. Each try of it delays one request, and fails none.
func TestHostsLeaveSickRDMAAndReturnFromTCP(t *testing.T) {
	for _, dialer := range []string{"prefill", "decode"} {
		for _, gap := range []time.Duration{5 * time.Second, 40 * time.Second} {
			for _, begins := range []string{"at once", "after an outage"} {
				t.Run(fmt.Sprint(dialer, " dials,", gap, ",", begins), func(t *testing.T) {
					shortRuns(t, "prefill_dials,5s,after_an_outage")
					s := twoRanks(verbs.Pod{}, settings{TCP: true})
					s.DecodeDials = dialer == "decode"
					onHosts(t, s, func(h *hosts) {
						h.waitPaired()
						h.move(2)
						if begins == "after an outage" {
							h.set(pauses["rdma"], true)
							h.moveFor(30*time.Second, gap)
							h.set(pauses["rdma"], false)
						}
						h.site.Swallow(4096)
						var delays []time.Duration
						for until := time.Now().Add(5 * time.Minute); time.Now().Before(until); time.Sleep(gap) {
							if took := h.move(2); took > 2*time.Second {
								delays = append(delays, took)
							}
						}
						if len(delays) < 2 || len(delays) > 5 || slices.Max(delays) > 20*time.Second {
							t.Errorf("delays: got %v, want a few of at most 20s", delays)
						}
						h.site.Swallow(0)
						time.Sleep(8 * time.Minute)
						h.checkRecovered()
					})
				})
			}
		}
	}
}
