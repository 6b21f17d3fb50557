package ctl

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/node"
	"kvferry/tests/support/incident"
	"kvferry/tests/support/ports"
)

func twoServers(t *testing.T) (c *incident.Cluster, prefill, decode incident.Instance, s shell) {
	c = incident.New(t)
	prefill, decode = c.Attach(c.Start("a"), "prefill", "p", 2), c.Attach(c.Start("b"), "decode", "d", 2)
	c.Pair(prefill, decode)
	return c, prefill, decode, shellAt(t, decode.Node)
}

func (s shell) lacks(out string, texts ...string) {
	s.Helper()
	for _, text := range texts {
		if strings.Contains(out, text) {
			s.Errorf("got %q in:\n%s", text, out)
		}
	}
}

func TestRoomCallsASimilarIDSimilar(t *testing.T) {
	c, prefill, decode, s := twoServers(t)
	c.Complete(prefill, decode, 1, "cmpl-bench-199-0-8f14e45f").Free()
	s.want("room bench-19", 0, "^No room has the ID bench-19. These rooms only have a similar ID: Room 1:")
	s.want("room bench-19 -o json", 0, `"similar": true`)
	for _, id := range []string{"bench-199", "cmpl-bench-199", "1"} {
		s.lacks(s.want("room "+id, 0, "^Room 1: complete")+s.want("room -o json "+id, 0), "similar")
	}
}

func TestCommandsShowEachUseOfANumberApart(t *testing.T) {
	c, prefill, decode, s := twoServers(t)
	c.Complete(prefill, decode, 801, "first") // its caller keeps the pages
	c.Reuse(prefill, decode, 801, "second")
	s.lacks(s.want("room first", 0, "2 requests have used the number 801", "Room 801: complete", "held by the caller"), "second", "failed")
	s.lacks(s.want("room second", 0, "Room 801: failed", "PREFILL p/", "DECODE d/"), "first", "held by")
	s.want("room 801", 0, "Room 801: failed .* request second .* Room 801: complete .* request first ")
	s.want("rooms --ended", 0, "801 prefill failed .* 801 decode failed .* 801 prefill complete .* 801 decode complete")
}

func TestARetryAtAnotherDecodeServerIsOneRequest(t *testing.T) {
	c, prefill, decode, s := twoServers(t)
	other := c.Attach(decode.Node, "decode", "e", 1)
	c.Pair(prefill, other)
	c.Receive(prefill, decode, 3, "first")
	c.Send(prefill, 3, "first")
	s.soon("room first", 0, "granted by decode")
	for _, rank := range prefill.Prefill {
		if _, err := rank.Open(t.Context(), node.SendRequest{Room: 3, Tokens: 8, RequestID: "second"}); err == nil {
			t.Fatal("prefill takes the number again")
		}
	}
	c.Receive(prefill, other, 3, "second")
	s.lacks(s.want("room second", 0, "2 requests have used the number 3", "PREFILL p/", "DECODE e/"), "no engine reports")
}

func TestAPairCountsTheFailuresOfALostServer(t *testing.T) {
	c := incident.New(t)
	decode := c.Attach(c.Start("b"), "decode", "d", 2)
	process, prefill := c.StartProcess("a", "p")
	c.Pair(prefill, decode)
	s := shellAt(t, decode.Node)
	process.Kill()
	s.within(time.Minute, "pairs", 0, []string{"p d lost"})
	for room, name := range []string{"p", "p", "p", "invented"} {
		side := c.Receive(incident.Instance{Name: name}, decode, uint64(1+room), "")
		for _, rank := range side {
			rank.Abort(fmt.Sprint("reason ", 1+room))
		}
		c.Wait(side)
	}
	s.lacks(s.want("pairs -o json", 0, `"failed": 3,`, `"last_failure": { "room": "3"`), "invented", "prefill_counts")
}

func TestAPairSaysThatItLacksDecodesCounts(t *testing.T) {
	c := incident.New(t)
	prefill := c.Attach(c.Start("a"), "prefill", "p", 1)
	process, decode := c.StartDecodeProcess("b", "d")
	c.Pair(prefill, decode)
	s := shellAt(t, prefill.Node)
	s.lacks(s.soon("pairs", 0, "p d ready"), "leave out") // Pair cannot wait for the other process
	process.Kill()
	s.within(time.Minute, "pairs", 0, []string{"p d lost", "the counts leave out rooms that only decode has seen"})
}

func TestALoneNodeSaysThatItCannotJoin(t *testing.T) {
	c, seed := incident.New(t), ports.Address(ports.Free(t, 2))
	s := shellAt(t, c.Start("a", func(c *node.Config) { c.Join = []string{seed} }))
	for _, command := range []string{"members", "engines", "pairs"} {
		s.soon(command, 0, "^Not joined: node a has met no other node yet, and still tries "+seed+": .*refused")
	}
	c.Start("b", func(c *node.Config) { c.Bind, c.Join = seed, []string{seed} })
	s.lacks(s.soon("members", 0, "b alive"), "Not joined")

	itself := ports.Address(ports.Free(t, 2))
	s = shellAt(t, c.Start("c", func(c *node.Config) { c.Bind, c.Join = itself, []string{itself} }))
	s.lacks(s.want("members", 0, "c alive"), "Not joined")
}

func TestASilentEngineHasItsTimeInTheReadersZone(t *testing.T) {
	since := time.Unix(1e9, 0).In(time.FixedZone("", 3600))
	s := &screen{width: 200}
	drawEngines(s, status.Cluster{Engines: []status.Engine{{State: status.Silent, SilentSince: since, Why: "no sign"}}})
	if want := "since " + since.Local().Format(time.TimeOnly); !strings.Contains(strings.Join(s.lines, " "), want) {
		t.Errorf("got %q, want %q", s.lines, want)
	}
}

func TestCommandsGiveASecondRequestItsOwnCause(t *testing.T) {
	c := incident.New(t)
	c.OwnPages = true
	a, b := c.Start("a"), c.Start("b")
	prefill, decode, other := c.Attach(a, "prefill", "p", 1), c.Attach(b, "decode", "d", 1), c.Attach(b, "decode", "e", 1)
	c.Pair(prefill, decode)
	c.Pair(prefill, other)
	s := shellAt(t, b)
	for i, reason := range []string{"its own reason", ""} {
		room := uint64(1611 + i)
		end, received := c.SendOwn(prefill, room, fmt.Sprint("first-", room)), c.ReceiveOwn(prefill, decode, room, "", time.Minute)
		s.soon(fmt.Sprint("room ", room), 0, "granted by decode")
		_, _ = end(reason), <-received
		_ = c.SendOwn(prefill, room, fmt.Sprint("second-", room))("")
		<-c.ReceiveOwn(prefill, other, room, "", time.Minute)
		refusal := fmt.Sprintf("room %d was used before", room)
		s.lacks(s.soon(fmt.Sprint("room second-", room), 0, "DECODE e/", refusal), "its own reason", "class bug")
		s.soon("rooms --failed", 0, fmt.Sprintf("%d decode failed [^:]* e/.*?class caller: %s", room, refusal))
		s.soon("pairs", 0, "p d ready .*its own reason.* p e ready .*"+refusal)
	}
	s.lacks(s.want("room first-1611", 0, "its own reason"), "used before")
}

func TestAPairKeepsItsCountsWhenDecodeRestarts(t *testing.T) {
	c, prefill, decode, _ := twoServers(t)
	s := shellAt(t, prefill.Node)
	c.Complete(prefill, decode, 1, "").Free()
	bytes := regexp.MustCompile(`"bytes": \d+,`).FindString(s.soon("pairs -o json --node b", 0, `"complete": 1,`))
	s.soon("pairs -o json --node a", 0, bytes) // the merge relies on both sides counting the same bytes
	c.Stop(decode.Node)
	c.Pair(prefill, c.Attach(c.Start("c"), "decode", "d", 2))
	s.soon("pairs -o json", 0, `"node": "c"`, `"state": "ready"`, `"complete": 1, "failed": 0, `+bytes)
}

func TestALoneNodeSaysHowToGetServers(t *testing.T) {
	s := shellAt(t, incident.New(t).Start("a"))
	s.want("engines", 0, "--engine-socket PATH", "KVFERRY_ENGINE_SOCKET=PATH", "KVFERRY_JOIN")
	s.want("room \t", 1, "want one room number or request ID")
	path := filepath.Join(t.TempDir(), "s")
	s = shellAt(t, incident.New(t).Start("b", func(c *node.Config) { c.EngineSocket = path }))
	s.lacks(s.want("engines", 0, "KVFERRY_ENGINE_SOCKET="+regexp.QuoteMeta(path)), "--engine-socket")
}
