package web

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"go.uber.org/zap"

	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/messages"
)

func TestHidingLeavesNoMarkAndChangesOnlyCopies(t *testing.T) {
	const mark = "private"
	var rooms []status.Room
	var pairs []status.Pair
	for kind := range messages.CauseKind_name {
		cause := status.Cause{Kind: messages.CauseKind(kind).Name(), Text: mark}
		rooms = append(rooms, status.Room{Role: status.Prefill, RequestID: mark, Cause: &cause})
		pairs = append(pairs, status.Pair{Traffic: status.Traffic{LastFailure: &status.Failure{Cause: cause}}})
	}
	for _, stage := range []engine.Stage{engine.StageQueue, engine.StagePeer} {
		for _, outcome := range []string{"", status.Failed} {
			rooms = append(rooms, status.Room{Role: status.Decode, Stage: stage.String(), Outcome: outcome, Peer: mark, WaitsFor: mark})
		}
	}
	pools := []status.Pool{
		{Role: status.Prefill, Holders: []status.Holder{{RequestID: mark}}},
		{Role: status.Decode, Holders: []status.Holder{{By: string(engine.HeldByRoom), RequestID: mark, Peer: mark, Why: mark}}},
	}
	text := func(values ...any) string {
		b, _ := json.Marshal(values) // the types of package status always encode
		return string(b)
	}
	before := text(rooms, pairs, pools)
	if got := text(hideRooms(rooms), hidePairs(pairs), hidePools(pools)); strings.Contains(got, mark) {
		t.Errorf("got %s, want nothing %s", got, mark)
	}
	if after := text(rooms, pairs, pools); after != before {
		t.Errorf("the shared answer has become %s", after)
	}
}

func TestHidingKeepsWhetherARoomIsLive(t *testing.T) {
	ended := hideRoom(status.Room{Role: status.Decode, Stage: "peer", Outcome: status.Failed})
	draining := hideRoom(status.Room{Role: status.Decode, Stage: "peer", Outcome: status.Failed, WaitsFor: "x"})
	if ended.WaitsFor != "" || draining.WaitsFor == "" {
		t.Errorf("got the waits %q and %q, want only the second", ended.WaitsFor, draining.WaitsFor)
	}
}

// The requests are only passed to the guard; none is sent.
func TestTheOwnersBrowserShowsAnotherSiteNoDetails(t *testing.T) {
	g := &guard{names: []string{"localhost"}, owner: func(*http.Request) error { return nil }}
	for host, want := range map[string]string{"localhost": "", "127.0.0.1:7950": "", "site.example": hiddenByName} {
		r := httptest.NewRequest("GET", "http://"+host+"/v1/rooms", nil)
		r.RemoteAddr = "127.0.0.1:1"
		if got := g.hidden(httptest.NewRecorder(), r); got != want {
			t.Errorf("%s: got %q, want %q", host, got, want)
		}
	}
}

func TestTheUserIsCheckedOncePerConnectionUnlessUnknown(t *testing.T) {
	for name, tc := range map[string]struct {
		first  error // later checks find the node's user
		hidden string
		checks int32
	}{
		"the node's user": {nil, "---", 1},
		"another user":    {errors.New("got user 1"), "hhh", 1},
		"a missed socket": {errUnknownUser, "h--", 2},
	} {
		var s *Server
		var checks atomic.Int32
		s, err := Listen(Config{Address: "127.0.0.1:0", Log: zap.NewNop(), Mounts: map[string]http.Handler{
			"/metrics": http.NotFoundHandler(),
			"/hidden":  http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, s.guard.hidden(w, r)) }),
		}})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		s.guard.owner = func(*http.Request) error {
			if checks.Add(1) == 1 {
				return tc.first
			}
			return nil
		}
		s.Serve()
		client := &http.Client{Transport: &http.Transport{MaxConnsPerHost: 1}}
		get := func(path string) []byte {
			r, err := client.Get("http://" + s.Address() + path)
			if err != nil {
				t.Fatal(err)
			}
			defer r.Body.Close()
			body, _ := io.ReadAll(r.Body) // a short body fails the comparison
			return body
		}
		get("/metrics")
		if checks.Load() != 0 {
			t.Errorf("%s: the user is checked for a route that hides nothing", name)
		}
		got := ""
		for range 3 {
			got += map[string]string{"": "-", hiddenByUser: "h"}[string(get("/hidden"))]
		}
		if got != tc.hidden || checks.Load() != tc.checks {
			t.Errorf("%s: got %s after %d checks, want %s after %d", name, got, checks.Load(), tc.hidden, tc.checks)
		}
	}
}
