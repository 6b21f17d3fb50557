package page_test

import (
	"fmt"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/node"
	"kvferry/tests/support/browser"
	"kvferry/tests/support/harness"
	"kvferry/tests/support/incident"
	"kvferry/tests/support/ports"
)

func TestASimilarIDIsCalledSimilarUntilTheRequestComes(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	for i := range uint64(3) {
		c.Complete(prefill, decode, 190+i, fmt.Sprint("bench-", 190+i)).Free()
	}
	p := open(t, urlOf(decode.Node))
	p.Visit(p.base + "#room=bench-19")
	p.WaitText("#room-title", "Rooms similar to bench-19")
	p.check(`$("#room").innerText.startsWith("No room has this ID") && $$("#room article").length == 3`)
	p.WaitText("#room .facts", "Similar request bench-192")
	p.audit("similar")
	c.Complete(prefill, decode, 19, "bench-19").Free()
	p.Wait(`$("#room-title").innerText == "Room bench-19" && $$("#room article").length == 1 && !$("#room .notice")`)
}

func TestASimilarRoomNeverReplacesAForgottenOne(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	room := func(number uint64, id string) []status.Room {
		return []status.Room{{Room: number, RequestID: id, Role: status.Decode, Outcome: status.Failed, Cause: &status.Cause{Class: "caller"},
			Started: time.Unix(1e9, 0), Stages: []status.Stage{}, Steps: []status.Step{}}}
	}
	var answer atomic.Pointer[map[string]any]
	answer.Store(&map[string]any{"rooms": room(1, "bench-19")})
	p := openWith(t, decode.Node, "GET /v1/rooms", &answer)
	p.Visit(p.base + "#room=bench-19")
	p.WaitText("#room .facts", "bench-19")
	answer.Store(&map[string]any{"rooms": room(2, "bench-199"), "similar": true})
	p.WaitText("#room", "its last known state")
	p.check(`!$("#room").innerText.includes("bench-199")`)
}

func TestEachUseOfANumberHasItsOwnRowAndLink(t *testing.T) {
	c, prefill, decode := twoNodes(t, 2)
	c.Complete(prefill, decode, 801, "first") // its caller keeps the pages
	c.Reuse(prefill, decode, 801, "second")
	c.Abort(prefill, decode, 802, "third", "the old cause")
	c.Reuse(prefill, decode, 802, "fourth")
	p := open(t, urlOf(decode.Node))
	p.Wait(`$$("#ended li").length == 4 && $$("#failures li").length == 3 && $$("#ended .side-row").length == 8`)
	shows := func(request, state string) {
		t.Helper()
		p.WaitText("dialog[open] #room .facts", "Request "+request, state)
		p.WaitText("#room .notice", "2 requests have used the number")
		p.check(`$$("#room article").length == 1 && $$("#room h3 .role").length == 2`)
		p.check(fmt.Sprintf(`$("#room .facts").innerText.endsWith("\n%s") && $("#room").innerText.includes("held by") == %t`, request, request == "first"))
		p.Press("Escape")
		p.Wait("!location.hash")
	}
	for i, request := range []string{"fourth", "third", "second", "first"} {
		state := map[bool]string{true: "complete", false: "failed"}[request == "first"]
		p.Eval(fmt.Sprintf(`$$("#ended a")[%d].click()`, i))
		shows(request, state)
		p.Eval(fmt.Sprintf(`location.hash = "room=%s"`, request))
		shows(request, state)
	}
	p.Eval(`$("#pages a").click()`)
	shows("first", "complete")
	p.Eval(`$("#pairs a").click()`)
	shows("fourth", "failed")
	p.Visit(p.base + "#room=801")
	p.Wait(`$$("#room article").length == 2`)
	p.audit("uses")
	p.Eval(`$("#room .notice a").click()`)
	p.Wait(`$$("#room article").length == 1`)
	p.WaitText("#room .facts", "first")
}

func TestClosedRoomsLeaveNoHistory(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	c.Abort(prefill, decode, 7, "", "first")
	c.Attempt = 1
	c.Abort(prefill, decode, 7, "", "second")
	p := open(t, urlOf(decode.Node))
	p.Visit(p.base + "?before")
	p.Visit(p.base + "?now")
	p.WaitText("#failures", "second")
	for range 3 {
		p.Eval(`$("#failures a").click()`)
		p.WaitText("dialog[open] #room", "second")
		p.Eval(`$("#room .notice a").click()`)
		p.WaitText("dialog[open] #room", "first")
		p.Press("Escape")
		p.Wait(`!location.hash && !$("dialog").open`)
	}
	p.check(`navigation.entries()[navigation.currentEntry.index - 1].url.endsWith("?before")`)
	p.Eval(`$("#failures a").click()`)
	p.WaitText("dialog[open] #room", "second")
	p.Eval(`history.back()`)
	p.Wait(`!$("dialog").open && location.search == "?now"`)

	p.Visit(p.base + "?linked#room=7") // closing it must not leave the page
	p.WaitText("dialog[open] #room", "second")
	p.Press("Escape")
	p.Wait(`!location.hash && location.search == "?linked"`)
}

func TestPageSaysThatALoneNodeCannotJoin(t *testing.T) {
	browser.Find(t)
	c, seed := incident.New(t), ports.Address(ports.Free(t, 2))
	p := open(t, urlOf(c.Start("gpu-1", func(c *node.Config) { c.Join = []string{seed} })))
	p.WaitText("#notices", "Node gpu-1 has met no other node yet", seed, "refused")
	p.WaitText("#summary", "Nodes alive 1 of 1 ✕ not joined")
	p.audit("unjoined")
	c.Start("gpu-2", func(c *node.Config) { c.Bind, c.Join = seed, nil })
	p.WaitText("#summary", "Nodes alive 2 of 2 ✓ all alive")
	p.check(`!$("#notices").innerText`)
}

func TestPageDescribesAPairTruly(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	c := fleet(1)
	c.Members = []status.Member{{Name: "gpu-1", State: "alive"}}
	c.Pairs[0].InFlight, c.Pairs[0].Failed, c.Pairs[0].PrefillCounts = 3, 5, true
	c.Engines[0].State, c.Engines[0].Why, c.Engines[0].SilentSince = status.Silent, "no sign of life", time.Unix(1e9, 0).UTC()
	var answer atomic.Pointer[status.Cluster]
	answer.Store(c)
	p := openWith(t, decode.Node, "/v1/cluster", &answer)
	p.Call("Emulation.setTimezoneOverride", browser.Args{"timezoneId": "Asia/Tokyo"}, nil)
	p.Visit(p.base + "?again")
	p.WaitText("#map .label", "3 in flight")
	p.WaitText("#pairs", "at least 5", "leave out rooms that only decode has seen")
	p.WaitText("#nodes", "since 2001-09-09 10:46:40 GMT+9")
}

func TestASecondRequestIsListedWithItsOwnCause(t *testing.T) {
	browser.Find(t)
	c := incident.New(t)
	c.OwnPages = true
	a, b := c.Start("gpu-1"), c.Start("gpu-2")
	prefill, decode, other := c.Attach(a, "prefill", "prefill-a", 1), c.Attach(b, "decode", "decode-a", 1), c.Attach(b, "decode", "decode-b", 1)
	c.Pair(prefill, decode)
	c.Pair(prefill, other)
	p := open(t, urlOf(b))
	first := func(room uint64) (abort func()) {
		end, received := c.SendOwn(prefill, room, "first"), c.ReceiveOwn(prefill, decode, room, "first", time.Minute)
		p.WaitText("#live", fmt.Sprint(room), "first_byte")
		return func() { _, _ = end("its own reason"), <-received }
	}
	second := func(room uint64) {
		t.Helper()
		_ = c.SendOwn(prefill, room, "second")("")
		<-c.ReceiveOwn(prefill, other, room, "second", time.Second)
		refusal := fmt.Sprintf("room %d was used before", room)
		p.WaitText("#failures li", fmt.Sprint("caller ", room), "decode-b in stage", refusal)
		p.WaitText("#pairs tbody tr:last-child", "decode-b", refusal)
	}
	first(1611)()
	second(1611)
	p.WaitText("#failures li:last-child", "its own reason", "decode-a in stage")
	p.WaitText("#pairs tbody tr", "decode-a", "its own reason")
	first(1612)
	second(1612)
}

func TestARequestForALostServerSaysSo(t *testing.T) {
	browser.Find(t)
	c := incident.New(t)
	c.OwnPages = true
	decode := c.Attach(c.Start("gpu-1"), "decode", "decode-a", 1)
	process, prefill := c.StartProcess("gpu-2", "prefill-a")
	p := open(t, urlOf(decode.Node))
	p.WaitText("#pairs", "prefill-a")
	process.Kill()
	p.WaitText("#notices", "prefill-a is lost")
	p.awaitUpdate() // the engine hears of it a second later
	<-c.ReceiveOwn(incident.Instance{Name: "invented"}, decode, 1, "", time.Second)
	p.WaitText("#failures li", "late 1")
	anyRank := node.ReceiveRequest{Room: 2, Prefill: prefill.Name, PrefillDP: -1, Length: 1, Wait: time.Second, Place: node.Place(9)}
	_, _ = decode.Decode[0].Transfer(t.Context(), anyRank, nil)
	p.WaitText("#failures li", "peer 2", "prefill instance prefill-a is lost")
}

func TestAPairKeepsItsCountsWhenDecodeRestarts(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	p := open(t, urlOf(prefill.Node))
	for room := range uint64(3) {
		c.Complete(prefill, decode, 1+room, "").Free()
	}
	both := append(c.Send(prefill, 4, ""), c.Receive(prefill, decode, 4, "")...)
	p.WaitText("#live", "first_byte")
	both[0].Abort("enough")
	c.Wait(both).Free()
	c.Stop(decode.Node)
	decode = c.Attach(c.Start("gpu-3"), "decode", "decode-a", 2)
	c.Pair(prefill, decode)
	c.Complete(prefill, decode, 5, "").Free()
	p.WaitText("#map", "on gpu-3")
	p.WaitText("#pairs", "ready")
	p.Wait(`$("#pairs [data-title=Complete]").innerText == "4" && $("#pairs [data-title=Failed]").innerText == "1"`)
}

func TestALoneNodeSaysHowToGetServers(t *testing.T) {
	browser.Find(t)
	p := open(t, urlOf(incident.New(t).Start("alone")))
	p.WaitText("#map", "--engine-socket PATH", "KVFERRY_ENGINE_SOCKET=PATH", "KVFERRY_JOIN")
	path := filepath.Join(t.TempDir(), "s")
	p = open(t, urlOf(incident.New(t).Start("listening", func(c *node.Config) { c.EngineSocket = path })))
	p.WaitText("#map", "KVFERRY_ENGINE_SOCKET="+path)
	p.check(`!$("#map").innerText.includes("--engine-socket")`)
}

func TestADrainIsNotTheReasonOfAMismatch(t *testing.T) {
	browser.Find(t)
	c := incident.New(t)
	prefill := c.Attach(c.Start("gpu-1"), "prefill", "prefill-a", 1)
	c.Model = harness.ModelOf(3, 8, 128)
	c.Attach(c.Start("gpu-2"), "decode", "decode-next", 1)
	p := open(t, urlOf(c.Nodes[1]))
	p.WaitText("#map .faults", "mismatched", "model")
	c.Send(prefill, 1, "") // keeps the node draining
	c.Drain(prefill.Node)
	p.WaitText("#pairs", "mismatched", "is draining")
	p.check(`$("#map .faults small").innerText.includes("model")`)
}
