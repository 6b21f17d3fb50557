package pairing

import (
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/transport/rdma"
)

// eachSilence runs a test for both ways in which the writing node notices a silence, and with either node as the writer.
func eachSilence(t *testing.T, test func(x *twoProviders, fallSilent func())) {
	for _, writer := range []string{"p", "d"} {
		for _, notices := range []string{"room", "provider"} {
			t.Run(writer+"/"+notices, func(t *testing.T) {
				x := newTwoProviders(t, "100h", "broken", "mem")
				n := x.nodes[writer]
				test(x, func() {
					for peer, g := range n.links {
						n.step(peer, map[string]LinkEvent{
							"room": FenceWanted{Kind: FenceSilence}, "provider": Disconnected{Generation: g.gen, Err: rdma.ErrSilent},
						}[notices])
					}
				})
				if x.bad != "" {
					t.Error(x.bad)
				}
			})
		}
	}
}

func newTwoProviders(t *testing.T, idleAfter string, offers ...string) *twoProviders {
	x := &twoProviders{harness: newHarness(), t: t, fast: offers[0]}
	x.mended = true
	x.offers["p"] = offers
	x.offers["d"] = offers
	x.start(idleAfter)
	return x
}

func (x *twoProviders) progress(ev Progress) {
	x.p.step(x.d.id, ev)
	x.d.step(x.p.id, ev)
}

// untilFast returns how long the link takes to come back to the preferred provider.
func (x *twoProviders) untilFast() time.Duration {
	began := x.now
	for x.request() != x.fast && x.now.Sub(began) < time.Hour {
		x.run(time.Second)
	}
	return x.now.Sub(began).Round(15 * time.Second)
}

func TestASickProviderIsTriedEverMoreRarelyUntilItCarriesWrites(t *testing.T) {
	eachSilence(t, func(x *twoProviders, fallSilent func()) {
		sicken := func() {
			x.progress(Progress{Long: true})
			x.run(time.Minute)
			for range 3 { // the first generation has lasted
				x.wants(x.fast)
				x.progress(Progress{}) // a probe
				x.run(5 * time.Second)
				fallSilent()
			}
			x.wants("mem")
		}
		sicken()
		pauses := []time.Duration{x.untilFast()}
		for _, untilWrite := range []time.Duration{0, time.Minute, 0} {
			x.progress(Progress{})
			x.run(untilWrite + 5*time.Second)
			fallSilent()
			x.wants("mem")
			x.progress(Progress{Long: true})
			pauses = append(pauses, x.untilFast())
		}
		sicken()
		pauses = append(pauses, x.untilFast())
		if want := []time.Duration{15 * time.Second, 30 * time.Second, time.Minute, 2 * time.Minute, 15 * time.Second}; !slices.Equal(pauses, want) {
			x.t.Errorf("pauses before tries: got %v, want %v", pauses, want)
		}
	})
}

func TestSilencesWithoutPingsOrFarApartMakeNoProviderSick(t *testing.T) {
	eachSilence(t, func(x *twoProviders, fallSilent func()) {
		for range 3 {
			x.cut[[2]string{"p", "d"}] = true
			x.cut[[2]string{"d", "p"}] = true
			x.run(5 * time.Second)
			fallSilent()
			clear(x.cut)
			x.wants(x.fast)
		}
		for range 3 {
			x.progress(Progress{Long: true})
			x.run(11 * time.Second)
			fallSilent()
			x.wants(x.fast)
		}
	})
}

// lostAfter repeats a step each 100 ms for two minutes. It returns when each node has given the other up.
func (x *twoProviders) lostAfter(step func()) map[string]time.Duration {
	lost := map[string]time.Duration{}
	for began := x.now; x.now.Sub(began) < 2*time.Minute; x.run(100 * time.Millisecond) {
		for line := range strings.Lines(x.log.String()) {
			if name := strings.Fields(line)[1][:1]; strings.Contains(line, "has carried no cache") && lost[name] == 0 {
				lost[name] = x.now.Sub(began)
			}
		}
		x.log.Reset()
		step()
	}
	return lost
}

func TestEachNodeGivesUpALinkThatCarriesNothing(t *testing.T) {
	for name, step := range map[string]func(*twoProviders){
		"no session connects": func(x *twoProviders) {
			x.mended = false
			x.p.step(x.d.id, Disconnected{Generation: x.p.up[x.d.id]})
		},
		"only probes land": func(x *twoProviders) {
			x.progress(Progress{})
			if l := x.p.links[x.d.id]; l != nil && l.phase == up && x.now.Sub(l.upSince) >= 5*time.Second {
				x.p.step(x.d.id, FenceWanted{Kind: FenceSilence})
			}
		},
		"a node talks and hears nothing": func(x *twoProviders) {
			x.cut[[2]string{"p", "d"}] = true
			x.d.submit(x.p.id)
		},
	} {
		x := newTwoProviders(t, "100h", "stalls")
		lost := x.lostAfter(func() { step(x) })
		for _, node := range x.order {
			if got := lost[node]; got < 45*time.Second || got > time.Minute {
				t.Errorf("%s: %s gave up after %v, want 45s to 1m", name, node, got)
			}
		}
	}
}

func TestALinkThatIsUnusedOrCarriesBytesIsNotGivenUp(t *testing.T) {
	idle := newTwoProviders(t, "3s", "stalls")
	idle.fail()
	if lost := idle.lostAfter(func() {}); len(lost) > 0 {
		t.Errorf("an unused link was given up after %v", lost)
	}
	busy := newTwoProviders(t, "100h", "stalls")
	lost := busy.lostAfter(func() {
		busy.progress(Progress{Long: true})
		busy.p.step(busy.d.id, Disconnected{Generation: busy.p.up[busy.d.id]})
	})
	if len(lost) > 0 {
		t.Errorf("a link that carries writes between its breaks was given up after %v", lost)
	}
}

func TestAnUnheardLinkThatComesUpJustInTimeIsNotGivenUp(t *testing.T) {
	x := newTwoProviders(t, "100h", "stalls")
	l := x.p.links[x.d.id]
	x.cut[[2]string{"p", "d"}] = true
	for range 100 {
		x.d.submit(x.p.id)
		x.run(100 * time.Millisecond)
	}
	lostAt := l.lostAt()
	if lostAt.IsZero() {
		t.Fatal("the link has no outage")
	}
	for lostAt.Sub(x.now) > l.c.Limits.PingEvery {
		x.d.submit(x.p.id)
		x.run(100 * time.Millisecond)
	}
	clear(x.cut)
	x.p.step(x.d.id, Disconnected{Generation: x.p.up[x.d.id]})
	if lost := x.lostAfter(func() {}); len(lost) > 0 {
		t.Errorf("the link was given up %v after it was mended", lost)
	}
}

func TestAProviderThatComesBackSickIsLeftForOneThatFailedWithIt(t *testing.T) {
	eachSilence(t, func(x *twoProviders, fallSilent func()) {
		x.p.links[x.d.id].failed["mem"] = x.now
		x.d.links[x.p.id].failed["mem"] = x.now
		x.mute = true // the writer proposes, and the other node chooses
		for range sickAfter {
			x.wants(x.fast)
			fallSilent()
		}
		x.wants("mem")
	})
}

// Both nodes begin a try at the same time, so one must yield to the other's Hello.
func TestCrossingHellosOfATryBeginNoOutage(t *testing.T) {
	eachSilence(t, func(x *twoProviders, fallSilent func()) {
		for range sickAfter {
			x.wants(x.fast)
			fallSilent()
		}
		x.wants("mem")
		x.progress(Progress{Long: true})
		x.untilFast()
		x.run(8 * time.Second)
		lost := x.lostAfter(func() {
			x.p.step(x.d.id, Disconnected{Generation: x.p.up[x.d.id]})
			x.d.step(x.p.id, Disconnected{Generation: x.d.up[x.p.id]})
		})
		for _, node := range x.order {
			if lost[node] < 45*time.Second {
				x.t.Errorf("%s gave up %v after the first break, want 45s or more", node, lost[node])
			}
		}
	})
}

func TestCrossingHellosOfRenewalsAddUpToNoOutage(t *testing.T) {
	x := newTwoProviders(t, "100h", "stalls")
	lost := x.lostAfter(func() {
		x.p.submit(x.d.id)
		x.d.submit(x.p.id)
		x.p.step(x.d.id, FenceWanted{Kind: FenceRenewal})
		x.d.step(x.p.id, FenceWanted{Kind: FenceRenewal})
		x.run(5 * time.Second)
	})
	if len(lost) > 0 {
		t.Errorf("a working link was given up after %v", lost)
	}
}
