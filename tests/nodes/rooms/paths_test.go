package rooms

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/engine/ring"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/device"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// The hosts of a gpus.
const prefillHost, decodeHost = "10.0.0.1", "10.0.0.2"

// gpus is a pair of one engine on each side.
type gpus struct {
	*harness.Pair
	t     *testing.T
	rooms uint64
}

// newGPUs attaches engines that keep each key beside its value, as vLLM does. Only if those are merged are the
// pieces long enough to go direct.
func newGPUs(w *harness.Cluster, prefill, decode harness.Mode, decodeLayout kv.Layout) *gpus {
	p := &harness.Pair{Cluster: w, Nodes: []*harness.Member{w.Start("p", prefillHost), w.Start("d", decodeHost)}}
	model := harness.SmallModel()
	model.Components[0].Tensor, model.Components[1].Tensor = "kv", "kv"
	w.Mode = prefill
	p.Prefill = []*harness.Engine{w.Attach(p.Nodes[0], "p", harness.Layout(w.T, model, 1, 1, 21, interleaved, 64), kv.Rank{}, true)}
	w.Mode = decode
	p.Decode = w.Attach(p.Nodes[1], "d", harness.Layout(w.T, model, 1, 1, 21, decodeLayout, 64), kv.Rank{}, false)
	return &gpus{Pair: p, t: w.T}
}

const interleaved kv.Layout = "layer,page,head,row,part"

func (g *gpus) ask() harness.Ask {
	g.rooms++
	return harness.Ask{Room: g.rooms, Length: 5 * 21}
}

func (g *gpus) metrics(of int) string {
	r := httptest.NewRecorder()
	g.Nodes[of].Metrics().ServeHTTP(r, httptest.NewRequest("GET", "/metrics", nil))
	return r.Body.String()
}

func (g *gpus) sent(path string) float64 {
	n, _ := strconv.ParseFloat(regexp.MustCompile(`kvferry_path_bytes_total\{path="` + path + `"\} (.*)`).FindStringSubmatch(g.metrics(0))[1], 64)
	return n
}

// carries requires that a room completes, with all its bytes on one path.
func (g *gpus) carries(path string) {
	g.t.Helper()
	before := g.sent(path)
	sent, received := g.Carry(g.ask(), true)
	if g.Complete(sent, received); g.sent(path)-before != float64(sent[0].Bytes) || received.Bytes != sent[0].Bytes {
		g.t.Errorf("room %d: got %v bytes on the path %s and %d at decode, want %d", g.rooms, g.sent(path)-before, path, received.Bytes, sent[0].Bytes)
	}
}

// failures matches the reasons for which a path does not work, unlike one that a setting or a driver rules out.
var failures = regexp.MustCompile(`tried again|provider tcp|not in use: (session|node \S+: )`)

// shows requires that both nodes show a state, and a path with a reason.
func (g *gpus) shows(state, path, why string) {
	g.t.Helper()
	time.Sleep(3 * time.Second)
	for i, n := range g.Nodes {
		s, err := n.Status(g.Cluster.Ctx(time.Second))
		if err != nil {
			g.t.Fatal(err)
		}
		p := s.Pairs[0]
		if p.State.String() != state || len(p.Paths) != 1 || p.Paths[0].Path != path || !strings.Contains(p.Paths[0].Why, why) {
			g.t.Fatalf("%s: got %s and %+v, want %s and %s with %q", n.Self(), p.State, p.Paths, state, path, why)
		}
		for words, code := range map[string]string{"does not reach device memory": "no-device-memory", "register memory": "unregistered"} {
			if got := p.Paths[0]; strings.Contains(got.Why, words) != (got.WhyCode == code) {
				g.t.Errorf("%s: got %+v, want the code %s exactly with %q", n.Self(), got, code, words)
			}
		}
		if want := `kvferry_pair_path{decode="d",path="` + path; !strings.Contains(g.metrics(i), want) {
			g.t.Errorf("%s: the metrics lack %s", n.Self(), want)
		}
		fell := failures.MatchString(p.Paths[0].Why) || failures.MatchString(p.Paths[0].Unlinked) && !g.sharesGPU()
		if strings.Contains(g.metrics(i), `kvferry_pair_fell_back{decode="d",prefill="p"} 1`) != fell {
			g.t.Errorf("%s: for %+v, want a fall-back in the metrics: %v", n.Self(), p.Paths, fell)
		}
	}
}

// refuses requires that both sides of a room fail at once, with a reason.
func (g *gpus) refuses(why string) {
	g.t.Helper()
	began := time.Now()
	sent, received := g.Carry(g.ask(), true)
	if !strings.Contains(sent[0].Cause, why) || !strings.Contains(received.Cause, why) || time.Since(began) > time.Second {
		g.t.Errorf("got %q and %q after %v, want %q at once", sent[0].Cause, received.Cause, time.Since(began), why)
	}
}

func isProbe(w *rdma.Write) bool { return w.Bytes() == ring.TestWriteBytes }

// on returns a Cluster.Config for one host.
func on(host string, change func(*node.Config)) func(string, *node.Config) {
	return func(at string, c *node.Config) {
		if at == host {
			change(c)
		}
	}
}

func TestLongPiecesGoDirectAfterOneProbeInEachGeneration(t *testing.T) {
	for _, modes := range [][2]harness.Mode{{harness.Direct, harness.Direct}, {harness.Named, harness.Direct}, {harness.Direct, harness.Named}} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			var probes atomic.Int32
			w.Fate = func(_, _ string, write *rdma.Write) mem.Fate {
				if isProbe(write) {
					probes.Add(1)
				}
				return mem.Fate{}
			}
			g := newGPUs(w, modes[0], modes[1], interleaved)
			g.shows("ready", "direct", "")
			for generation := int32(1); generation <= 2; generation++ {
				g.carries("direct")
				g.carries("direct")
				if probes.Load() != generation {
					t.Errorf("%s: got %d probes in %d generations", modes, probes.Load(), generation)
				}
				g.AtRest() // the link goes idle
			}
		})
	}
}

func TestShortPiecesTakeTheRingUnlessItIsForbidden(t *testing.T) {
	for path, allowed := range map[string][]string{"ring": nil, "direct": {"direct"}} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			w.Config = on(decodeHost, func(c *node.Config) { c.Paths = allowed })
			g := newGPUs(w, harness.Direct, harness.Direct, kv.NHD)
			g.shows("ready", "direct", "")
			g.carries(path)
		})
	}
}

// fullCard accepts only the first region of device memory, as a card whose window is full.
type fullCard struct {
	rdma.Provider
	accepted, held atomic.Int32
}

func (p *fullCard) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	if m.Device() != nil && p.accepted.Add(1) > 1 {
		return rdma.Descriptor{}, errors.New("BAR1 is full")
	}
	p.held.Add(1)
	return p.Provider.Register(m)
}

func (p *fullCard) Deregister(id rdma.RegionID) error {
	p.held.Add(-1)
	return p.Provider.Deregister(id)
}

func TestWhatCannotGoDirectTakesTheRingAndSaysWhy(t *testing.T) {
	card := &fullCard{}
	for why, change := range map[string]func(*node.Config){
		"the setting paths does not allow": func(c *node.Config) { c.Paths = []string{"ring"} },
		"BAR1 is full":                     func(c *node.Config) { card.Provider, c.Embed.Providers[0] = c.Embed.Providers[0], card },
	} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			w.Config = on(decodeHost, change)
			g := newGPUs(w, harness.Direct, harness.Direct, interleaved)
			g.shows("ready", "ring", why)
			g.carries("ring")
			if held := card.held.Load(); why == "BAR1 is full" && held != 1 {
				t.Errorf("the card has %d regions, want only the ring", held)
			}
		})
	}
}

func TestAProbeThatBreaksItsLinkIsRepeatedEverMoreRarely(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		var probes atomic.Int32
		var mended atomic.Bool
		w.Fate = func(_, _ string, write *rdma.Write) mem.Fate {
			if isProbe(write) {
				probes.Add(1)
			}
			return mem.Fate{Tear: isProbe(write) && !mended.Load()}
		}
		g := newGPUs(w, harness.Direct, harness.Direct, interleaved)
		for range 20 {
			g.carries("ring")
			time.Sleep(15 * time.Second)
		}
		if probes.Load() != 4 { // at once, and after pauses of 10, 40 and 160 s
			t.Errorf("got %d probes in 5 minutes, want 4", probes.Load())
		}
		g.shows("ready", "ring", "the link broke under the probe")
		mended.Store(true)
		time.Sleep(640 * time.Second)
		g.carries("direct")
		g.shows("ready", "direct", "")
		g.AtRest()
	})
}

// fallsSilent reports each broken session as a silent one.
type fallsSilent struct{ rdma.Provider }

func (p fallsSilent) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	n, err := p.Provider.Poll(ctx, evs)
	for i, ev := range evs[:n] {
		switch ev := ev.(type) {
		case rdma.Completed:
			if ev.Outcome == rdma.Unknown {
				ev.Err = rdma.ErrSilent
			}
			evs[i] = ev
		case rdma.Disconnected:
			ev.Err = rdma.ErrSilent
			evs[i] = ev
		}
	}
	return n, err
}

func TestAProbeWhoseLinkFallsSilentFailsOnlyTheSecondTime(t *testing.T) {
	for silences, path := range map[int32]string{1: "direct", 2: "ring"} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			var probes atomic.Int32
			w.Config = func(_ string, c *node.Config) {
				c.Paths = nil
				c.Embed.Providers[0] = fallsSilent{c.Embed.Providers[0]}
			}
			w.Fate = func(_, _ string, write *rdma.Write) mem.Fate {
				return mem.Fate{Tear: isProbe(write) && probes.Add(1) <= silences}
			}
			g := newGPUs(w, harness.Direct, harness.Direct, interleaved)
			g.carries(path)
			g.AtRest()
		})
	}
}

// If only decode's node notices a silence, prefill's sees a break.
func TestWithoutTheRingOnlyASecondBreakUnderAProbeFailsItsRoom(t *testing.T) {
	for _, host := range []string{prefillHost, decodeHost} {
		for breaks := int32(1); breaks <= 2; breaks++ {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				var probes atomic.Int32
				forbidRing := on(host, func(c *node.Config) { c.Paths = []string{"direct"} })
				w.Config = func(name string, c *node.Config) {
					forbidRing(name, c)
					if name == decodeHost {
						c.Embed.Providers[0] = fallsSilent{c.Embed.Providers[0]}
					}
				}
				w.Fate = func(_, _ string, write *rdma.Write) mem.Fate {
					return mem.Fate{Tear: isProbe(write) && probes.Add(1) <= breaks}
				}
				g := newGPUs(w, harness.Direct, harness.Direct, interleaved)
				g.shows("ready", "direct", "")
				if breaks == 1 {
					g.carries("direct")
				} else {
					g.refuses("the link broke under the probe")
				}
			})
		}
	}
}

func TestWithoutTheRingAnEarlierFailureTakesNoPatienceFromAProbe(t *testing.T) {
	for host, silences := range map[string]int32{decodeHost: 1, prefillHost: 3} { // the host that notices them
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			var tears atomic.Int32
			w.Config = func(name string, c *node.Config) {
				c.Paths = []string{"direct"}
				if name == host {
					c.Embed.Providers[0] = fallsSilent{c.Embed.Providers[0]}
				}
			}
			w.Fate = func(_, _ string, write *rdma.Write) mem.Fate {
				return mem.Fate{Tear: isProbe(write) && tears.Add(-1) >= 0}
			}
			g := newGPUs(w, harness.Direct, harness.Direct, interleaved)
			tears.Store(1000)
			_, received := g.Carry(g.ask(), true)
			if !strings.Contains(received.Cause, "the link broke under the probe") {
				t.Fatalf("got %+v, want a failed probe", received)
			}
			time.Sleep(40 * time.Second)
			tears.Store(silences)
			g.carries("direct")
		})
	}
}

func TestWritesThatWaitForAProbeSurviveItsGeneration(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		g := newGPUs(w, harness.Direct, harness.Direct, interleaved)
		g.Wait()
		g.Prefill[0].Stop(true)
		time.AfterFunc(time.Second, func() {
			w.Data.Cut(prefillHost, decodeHost)
			w.Data.Heal(prefillHost, decodeHost)
		})
		time.AfterFunc(2*time.Second, func() { g.Prefill[0].Stop(false) })
		g.carries("direct")
		g.AtRest()
	})
}

func TestAPairThatWouldUseTheRingIsNotReadyIfEitherSideRequiresDirect(t *testing.T) {
	for _, host := range []string{prefillHost, decodeHost} {
		require := on(host, func(c *node.Config) { c.Require = []string{"direct"} })
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			w.Config = require
			g := newGPUs(w, harness.Ring, harness.Direct, interleaved)
			g.shows("waiting", "ring", "prefill: the engine has not exported its cache")
			g.refuses("path: got ring, want direct (setting require): prefill: the engine has not exported")
		})
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			var probes atomic.Int32
			w.Config, w.Fate = require, func(_, _ string, write *rdma.Write) mem.Fate {
				return mem.Fate{Tear: isProbe(write) && probes.Add(1) == 1}
			}
			g := newGPUs(w, harness.Direct, harness.Direct, interleaved)
			g.carries("ring")
			g.shows("waiting", "ring", "it is tried again after 10s")
			g.refuses("the link broke under the probe")
			time.Sleep(10 * time.Second)
			g.shows("ready", "direct", "")
			g.carries("direct")
		})
	}
}

// renamed is a provider under another's name.
type renamed struct {
	rdma.Provider
	name string
}

func (p renamed) Name() string { return p.name }

func TestAPairIsNotReadyOnASlowerProviderUntilTheRequiredOneWorks(t *testing.T) {
	for _, keepOpen := range []bool{false, true} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			cards, err := mem.NewNetwork(mem.Config{})
			if err != nil {
				t.Fatal(err)
			}
			cards.Cut(prefillHost, decodeHost)
			w.Config = func(host string, c *node.Config) {
				c.Embed.Providers = []rdma.Provider{renamed{device.Reach(cards.Provider(host)), "verbs"}, renamed{w.Data.Provider(host + "-tcp"), "tcp"}}
				if c.Links.KeepOpen = keepOpen; host == decodeHost {
					c.Require = []string{"verbs"}
				}
			}
			g := newGPUs(w, harness.Direct, harness.Direct, interleaved)
			time.Sleep(3 * time.Minute)
			g.shows("waiting", "ring", "the provider tcp does not reach device memory")
			g.refuses("got tcp, want shm or verbs (setting require)")
			cards.Heal(prefillHost, decodeHost)
			time.Sleep(2 * time.Minute)
			g.shows("ready", "direct", "")
			g.carries("direct")
		})
	}
}

// nearRail refuses the writes to device memory while it is down, as a provider whose only card for a GPU has failed.
type nearRail struct {
	rdma.Provider
	down    atomic.Bool
	devices sync.Map // by rdma.RegionID
	refused sync.Map // by rdma.WriteID
}

func (p *nearRail) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	d, err := p.Provider.Register(m)
	if m.Device() != nil {
		p.devices.Store(d.Region, true)
	}
	return d, err
}

// Post lets the first copy of a refused write land, unless it is the only one.
func (p *nearRail) Post(s rdma.SessionID, ws []*rdma.Write) error {
	w := *ws[0]
	if _, device := p.devices.Load(w.Copies[0].Source.Region); device && p.down.Load() {
		if len(w.Copies) == 1 {
			w.Grant = rdma.GrantID{1}
		}
		w.Copies = w.Copies[:1]
		p.refused.Store(w.ID, true)
	}
	return p.Provider.Post(s, []*rdma.Write{&w})
}

func (p *nearRail) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	n, err := p.Provider.Poll(ctx, evs)
	for i, ev := range evs[:n] {
		if c, ok := ev.(rdma.Completed); ok {
			if _, refused := p.refused.Load(c.ID); refused {
				c.Outcome, c.Err = rdma.Refused, fmt.Errorf("no rail has keys: %w", rdma.ErrDeviceMemory)
				evs[i] = c
			}
		}
	}
	return n, err
}

func TestAWriteThatCannotReachTheDeviceTakesTheRing(t *testing.T) {
	for why, probed := range map[string]bool{"the probe could not be sent: no rail": false, "refused a direct write: no rail": true} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			rail := &nearRail{}
			w.Config = on(prefillHost, func(c *node.Config) { rail.Provider, c.Embed.Providers[0] = c.Embed.Providers[0], rail })
			g := newGPUs(w, harness.Direct, harness.Direct, interleaved)
			if probed {
				g.carries("direct")
			}
			rail.down.Store(true)
			g.carries("ring")
			g.shows("ready", "ring", why)
			rail.down.Store(false)
			time.Sleep(10 * time.Second)
			g.carries("direct")
			g.AtRest()
		})
	}
}
