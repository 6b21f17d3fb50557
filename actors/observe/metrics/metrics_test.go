package metrics_test

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"kvferry/actors/observe/metrics"
	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// exposition is the text of one or more scrapes.
type exposition string

func scrape(t *testing.T, h http.Handler) exposition {
	t.Helper()
	w := httptest.NewRecorder()
	if h.ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil)); w.Code != http.StatusOK {
		t.Fatalf("got status %d: %s", w.Code, w.Body)
	}
	return exposition(w.Body.String())
}

func scrapeAll(w *harness.Cluster) (all exposition) {
	time.Sleep(time.Second) // reports come in batches
	for _, m := range w.Nodes {
		all += scrape(w.T, m.Metrics())
	}
	return all
}

// sum adds up the series that begin with a prefix, and counts them.
func (e exposition) sum(prefix string) (sum float64, series int) {
	for line := range strings.Lines(string(e)) {
		if strings.HasPrefix(line, prefix) {
			v, _ := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64)
			sum, series = sum+v, series+1
		}
	}
	return sum, series
}

func (e exposition) want(t *testing.T, prefix string, want float64) {
	t.Helper()
	if got, series := e.sum(prefix); series == 0 || math.Abs(got-want) > 1e-9 {
		t.Errorf("%s: got %v in %d series, want %v", prefix, got, series, want)
	}
}

func instances(w *harness.Cluster, heads, prefillTP, decodeTP int) *harness.Instances {
	p, _ := w.AttachAll("p", harness.Layout(w.T, harness.ModelOf(2, heads, 16), prefillTP, 1, 16, kv.NHD, 64), 1, true)
	d, _ := w.AttachAll("d", harness.Layout(w.T, harness.ModelOf(2, heads, 16), decodeTP, 1, 16, kv.NHD, 64), 5, false)
	time.Sleep(10 * time.Second)
	return &harness.Instances{Cluster: w, Prefill: p, Decode: d}
}

func TestClusterSumsCountRoomsAndBytesOnce(t *testing.T) {
	for _, tp := range [][2]int{{1, 1}, {4, 1}, {1, 2}, {2, 4}} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			_, received := instances(w, 4, tp[0], tp[1]).Carry(harness.Ask{Room: 1, Length: 100})
			var bytes float64
			for _, r := range received {
				bytes += float64(r.Bytes)
			}
			e := scrapeAll(w)
			for _, role := range []string{`role="prefill"`, `role="decode"`} {
				e.want(t, `kvferry_rooms_total{outcome="complete",`+role, 1)
				e.want(t, `kvferry_pair_rooms_total{decode="d",outcome="complete",prefill="p",`+role, 1)
				e.want(t, `kvferry_room_duration_seconds_count{`+role, 1)
			}
			for _, name := range []string{"sent", "received", "pair"} {
				e.want(t, "kvferry_"+name+"_bytes_total", bytes)
			}
		})
	}
}

func TestStagesComeFromARankThatSends(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		w.Fate = func(string, string, *rdma.Write) mem.Fate { return mem.Fate{Delay: 100 * time.Millisecond} }
		o := instances(w, 1, 4, 1)
		// All four prefill ranks hold the same head, so the room number determines which rank writes.
		// In the last four rooms, decode's prefix covers the whole prompt.
		for room := range uint64(8) {
			o.Completes(harness.Ask{Room: 1 + room, Length: 16, Prefix: room / 4 * 16})
		}
		e := scrapeAll(w)
		e.want(t, `kvferry_room_duration_seconds_count{role="prefill"`, 8)
		e.want(t, `kvferry_room_duration_seconds_bucket{role="prefill",le="0.05"`, 0)
	})
}

func TestGaugesAndStagesFollowARoom(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		s, r := o.Open(1, 32), o.Recv(1, 32)
		defer s.Free()
		defer r.Free()
		e := scrapeAll(w)
		e.want(t, `kvferry_engine_held_pages{engine="d"`, 4)
		e.want(t, `kvferry_engine_oldest_request_seconds{engine="d"`, 1)
		e.want(t, `kvferry_pair_in_flight_requests`, 2)
		e.want(t, `kvferry_links{state="up"`, 2)
		e.want(t, `kvferry_gossip_members`, 4)
		s.Chunk(32)
		e = scrapeAll(w)
		e.want(t, `kvferry_pair_in_flight_requests`, 0)
		for _, role := range []string{"prefill", "decode"} {
			stage := map[string]string{"prefill": "compute", "decode": "first_byte"}[role]
			if got, _ := e.sum(`kvferry_room_stage_duration_seconds_sum{role="` + role + `",stage="` + stage + `"`); got < 0.99 || got > 1.01 {
				t.Errorf("%s: got %v s in stage %s, want 1", role, got, stage)
			}
		}
		e.want(t, `kvferry_room_added_seconds_count`, 1)
		e.want(t, `kvferry_room_added_seconds_bucket{le="0.01"`, 1)
		whole, _ := e.sum("kvferry_room_duration_seconds_sum")
		e.want(t, "kvferry_room_stage_duration_seconds_sum", whole)
	})
}

func TestAnIdleLinkIsNoFault(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := instances(w, 1, 1, 1)
		for room := range uint64(2) {
			o.Completes(harness.Ask{Room: 1 + room, Length: 16})
			time.Sleep(time.Minute)
		}
		e := scrapeAll(w)
		e.want(t, `kvferry_links{state="idle"`, 2)
		e.want(t, `kvferry_provider_links`, 2)
		e.want(t, `kvferry_pair_ready`, 2)
		e.want(t, `kvferry_fences_total`, 0)
		e.want(t, `kvferry_refused_data_total`, 0)
	})
}

func TestAFailureIsVisibleEvenIfTheFirstRankDoesNotSeeIt(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		s, err := instances(w, 4, 2, 1).Prefill[1].Prefill.Open(t.Context(), node.SendRequest{Room: 1, Tokens: 16, Wait: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		_, _ = s.Wait(t.Context())
		s.Free()
		e := scrapeAll(w)
		e.want(t, `kvferry_rank_failures_total{class="late",role="prefill"`, 1)
		e.want(t, `kvferry_rooms_total`, 0)
	})
}

func TestRolloutsAndInventedNamesLeaveNoSeries(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		_, before := scrapeAll(w).sum("kvferry_")
		for i := range uint64(5) {
			name := fmt.Sprint("rollout-", i)
			p := w.Attach(o.A, name, o.PrefillLayout, kv.Rank{}, true)
			pair := harness.Instances{Cluster: w, Prefill: []*harness.Engine{p}, Decode: []*harness.Engine{o.D}}
			pair.Completes(harness.Ask{Room: 1 + i, Length: 16, From: name})
			if err := p.Prefill.Detach(t.Context()); err != nil {
				t.Fatal(err)
			}
			if r, err := o.D.Decode.Receive(t.Context(), node.ReceiveRequest{Room: 100 + i, Prefill: "no-" + name, Length: 16, Wait: time.Second}); err == nil {
				_, _ = r.Wait(t.Context())
				r.Free()
			}
		}
		e := scrapeAll(w)
		e.want(t, `kvferry_rooms_total{outcome="failed"`, 5)
		if _, after := e.sum("kvferry_"); after != before {
			t.Errorf("got %d series, want %d as at the start", after, before)
		}
	})
}

func TestNoFailureCreatesASeries(t *testing.T) {
	rooms := metrics.NewRooms()
	h := metrics.Handler(rooms, func(context.Context) metrics.State { return metrics.State{} })
	_, before := scrape(t, h).sum("kvferry_")
	for kind := range messages.CauseKind(100) {
		r := &engine.Report{Outcome: &messages.Outcome{Cause: &messages.Cause{Kind: kind}}}
		for _, step := range []*time.Time{&r.Called, &r.Placed, &r.Met, &r.Moving, &r.Landed} {
			*step = time.Now()
			rooms.Record([]*engine.Report{r})
		}
	}
	e := scrape(t, h)
	e.want(t, "kvferry_room_failures_total", 500)
	if _, after := e.sum("kvferry_"); after != before {
		t.Errorf("got %d series, want %d as at the start", after, before)
	}
}

func TestContendersForARankShareItsSeries(t *testing.T) {
	engines := []status.Engine{{State: "contending"}, {State: "enrolled"}, {State: "refused"}}
	h := metrics.Handler(metrics.NewRooms(), func(context.Context) metrics.State { return metrics.State{Node: status.Node{Engines: engines}} })
	scrape(t, h).want(t, "kvferry_engine_enrolled", 1)
}

func TestRailsHaveSeriesForPortsAndNotForPeers(t *testing.T) {
	state := metrics.State{Node: status.Node{Links: []status.Link{{Provider: "tcp"}}, Counters: status.Counters{FarBytes: 7}}}
	for i := range 10 {
		local := status.Ports{Working: []string{"a:1", "b:1"}}
		if i < 3 {
			local = status.Ports{Working: []string{"a:1"}, Failed: []status.FailedPort{{Port: "b:1", Why: fmt.Sprint(i)}}}
		}
		rails := &status.Rails{Local: local, Remote: status.Ports{Working: []string{fmt.Sprint("remote", i)}}}
		state.Links = append(state.Links, status.Link{Peer: fmt.Sprint(i), Rails: rails})
	}
	e := scrape(t, metrics.Handler(metrics.NewRooms(), func(context.Context) metrics.State { return state }))
	e.want(t, `kvferry_rail_links{port="a:1",state="working"`, 10)
	e.want(t, `kvferry_rail_links{port="b:1",state="working"`, 7)
	e.want(t, `kvferry_rail_links{port="b:1",state="failed"`, 3)
	e.want(t, `kvferry_far_bytes_total`, 7)
	if _, series := e.sum("kvferry_rail_links"); series != 4 {
		t.Errorf("got %d series, want 4", series)
	}
}

func TestAStuckNodeStillServesItsCounters(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		o.B.Hold(o.D.ID(), 5*time.Second)
		e := scrape(t, o.B.Metrics())
		e.want(t, "kvferry_node_responsive", 0)
		e.want(t, "kvferry_fences_total", 0)
		time.Sleep(20 * time.Second)
		scrape(t, o.B.Metrics()).want(t, "kvferry_node_responsive", 1)
	})
}

func BenchmarkRecord(b *testing.B) {
	r := &engine.Report{Outcome: &messages.Outcome{Complete: true}, Bytes: 1 << 20}
	for i, step := range []*time.Time{&r.Called, &r.Placed, &r.Met, &r.Moving, &r.Landed, &r.Ended} {
		*step = time.Now().Add(time.Duration(i) * time.Millisecond)
	}
	rooms, batch := metrics.NewRooms(), []*engine.Report{r}
	for b.Loop() {
		rooms.Record(batch)
	}
}
