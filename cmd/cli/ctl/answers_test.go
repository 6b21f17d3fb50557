package ctl

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"kvferry/actors/observe/status"
)

func TestOnlyPairsIsIncompleteIfPairsAreTooMany(t *testing.T) {
	serve := func(missing ...status.Missing) shell {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_ = json.NewEncoder(w).Encode(status.Cluster{Missing: missing}) // the command reports a broken answer
		}))
		t.Cleanup(server.Close)
		return shell{t, host{standard: server.Listener.Addr().String()}}
	}
	s := serve(status.Missing{Node: "a", OnlyPairs: true}, status.Missing{Node: "b", OnlyPairs: true})
	for _, line := range []string{"members", "engines"} {
		s.want(line, 0, "^No ")
	}
	s.want("pairs", 3, `^Incomplete: the pairs are too many to list together. Add --node NAME to see those of a, b.$`)
	s = serve(status.Missing{Node: "a", Why: "no answer in time"})
	s.want("members", 3, "node a is missing")
	s.want("pairs", 3, "^Incomplete: node a is missing: no answer in time$")
}

func TestRoomFindsTheRequestWithTheWholeID(t *testing.T) {
	c, p, d, s := twoNodes(t, 1)
	other := c.Attach(c.Start("gpu-3"), "decode", "decode-b", 1)
	c.Pair(p, other)
	c.Complete(p, other, 101, "cmpl-bench-1-0-8f14e45f").Free()
	for i := range uint64(10) {
		c.Complete(p, d, 110+i, fmt.Sprintf("cmpl-bench-%d-0-8f14e45f", 10+i)).Free()
	}
	c.Complete(p, d, 200, "101").Free()
	if out := s.soon("room cmpl-bench-1", 0, "^Room 101: complete"); strings.Count(out, "Room ") != 1 {
		t.Errorf("got %s, want one room", out)
	}
	s.soon("room cmpl-bench", 0, "not shown: at least 3")
}

func TestTheSummaryNamesALatePrefill(t *testing.T) {
	c, p, d, s := twoNodes(t, 2)
	receive := c.Receive(p, d, 7, "")
	time.Sleep(1500 * time.Millisecond)
	send := c.Send(p, 7, "")
	send.Compute()
	c.Wait(append(send, receive...)).Free()
	for _, line := range []string{"room 7", "rooms --ended"} {
		s.soon(line, 0, `for the model \S+, for prefill to get the request [\d.]+m?s`)
	}
}

func TestARoomListsItsAttempts(t *testing.T) {
	c, p, d, s := twoNodes(t, 1)
	c.Abort(p, d, 7, "", "first")
	c.Attempt = 1
	c.Abort(p, d, 7, "", "second")
	c.Attempt = 2
	c.Complete(p, d, 7, "").Free()
	const all = "^Room 7 has 3 attempts: 7.0 failed, 7.1 failed, 7.2 complete. "
	s.soon("room 7", 0, all, "Room 7: failed", "Room 7.1: failed", "Room 7.2: complete")
	if out := s.want("room 7.0", 0, all+"Room 7: failed"); strings.Contains(out, "Room 7.") {
		t.Errorf("got %s, want one attempt", out)
	}
	s.soon("pairs", 0, `room 7.1 \(caller`)
}

func TestTimesOfDayHaveTheirZone(t *testing.T) {
	var out strings.Builder
	s, now := newScreen(&out), time.Now()
	drawMembers(s, status.Cluster{Members: []status.Member{{Name: "a", Died: now}}})
	drawEngines(s, status.Cluster{Engines: []status.Engine{{State: status.Lost, LostAt: now}}})
	if err := s.flush(&out); err != nil || strings.Count(strings.Join(strings.Fields(out.String()), " "), now.Format("since 15:04:05 MST")) != 2 {
		t.Errorf("got %s, %v", &out, err)
	}
}
