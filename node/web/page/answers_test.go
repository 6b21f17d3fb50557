package page_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/browser"
	"kvferry/tests/support/harness"
	"kvferry/tests/support/incident"
)

// awaitUpdate waits until the page has drawn an answer that it has asked for after this call.
func (p tab) awaitUpdate() {
	p.t.Helper()
	p.Eval("performance.clearResourceTimings()")
	p.Wait(`performance.getEntriesByType("resource").filter(e => e.name.includes("v1/cluster")).length >= 3`)
}

// openWith opens a node's page, but answers one route of the API with the value that answer holds.
func openWith[T any](t *testing.T, n *node.Node, route string, answer *atomic.Pointer[T]) tab {
	mux := http.NewServeMux()
	mux.Handle("/", &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: n.HTTPAddress()}) }})
	mux.HandleFunc(route, func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(answer.Load()) // the browser may have gone
	})
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return open(t, server.URL+"/")
}

// fleet returns a healthy cluster with a number of instances of each role, with two ranks each.
func fleet(size int) *status.Cluster {
	c, both := &status.Cluster{Self: "gpu-1", Members: []status.Member{}}, status.Count{Have: 2, Want: 2}
	for i := range size {
		for _, role := range []string{status.Prefill, status.Prefill, status.Decode, status.Decode} {
			c.Engines = append(c.Engines, status.Engine{Node: "gpu-1", Role: role, Instance: fmt.Sprint(role, "-", i), State: "enrolled"})
		}
		for k := range size {
			c.Pairs = append(c.Pairs, status.Pair{Prefill: fmt.Sprint("prefill-", i), Decode: fmt.Sprint("decode-", k),
				Ready: true, State: "ready", PrefillEngines: both, DecodeEngines: both, Links: []status.Link{}})
		}
	}
	return c
}

func TestPageFindsTheRequestWithTheWholeID(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	for i := range uint64(20) {
		c.Complete(prefill, decode, 100+i, fmt.Sprintf("cmpl-bench-%d-0-8f14e45f", i)).Free()
	}
	c.Complete(prefill, decode, 200, "101").Free()
	p := open(t, urlOf(decode.Node))
	p.Visit(p.base + "#room=cmpl-bench-1")
	p.WaitText("#room", "complete")
	p.check(`$$("#room article").length == 1 && $("#room .id").innerText == "101" && !$("#room .more")`)
	p.Visit(p.base + "#room=cmpl-bench")
	p.WaitText("#room", "not shown: at least 12")
}

func TestPageNamesALatePrefill(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	receive := c.Receive(prefill, decode, 7, "")
	p := open(t, urlOf(decode.Node))
	p.awaitUpdate()
	send := c.Send(prefill, 7, "")
	send.Compute()
	c.Wait(append(send, receive...)).Free()
	p.WaitText("#ended", "for prefill to get the request")
	p.Visit(p.base + "#room=7")
	p.WaitText("#room", "for prefill to get the request")
}

func TestALinkOpensItsOwnAttempt(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	c.Abort(prefill, decode, 7, "", "first")
	c.Attempt = 1
	c.Abort(prefill, decode, 7, "", "second")
	c.Attempt = 2
	c.Complete(prefill, decode, 7, "").Free()
	p := open(t, urlOf(decode.Node))
	for link, reason := range map[string]string{"#failures li:last-child a": "first", "#ended li:last-child a": "first", "#pairs a": "second"} {
		p.Eval(fmt.Sprintf("$(%q).click()", link))
		p.WaitText("dialog[open] #room", reason)
		p.check(`$$("#room article").length == 1`)
		p.WaitText("#room .notice", "Room 7 has 3 attempts: 7.0 ✕ failed 7.1 ✕ failed 7.2 ✓ complete")
		p.Press("Escape")
		p.Wait("!location.hash")
	}
	p.Visit(p.base + "#room=7")
	p.Wait(`$$("#room article").length == 3`)
	p.audit("attempts")
}

func TestLiveRoomsAreCountedBeyondTheirList(t *testing.T) {
	c, first, second := twoNodes(t, 1)
	var prefills []incident.Instance
	for i := range uint64(3) { // a pool has pages for eight rooms
		prefill, decode := c.Attach(first.Node, "prefill", fmt.Sprint("prefill-", i), 8), c.Attach(second.Node, "decode", fmt.Sprint("decode-", i), 4)
		c.Pair(prefill, decode)
		prefills = append(prefills, prefill)
		for k := range uint64(8) {
			c.Receive(prefill, decode, 1+8*i+k, "")
		}
	}
	for room := range uint64(24) {
		c.Send(prefills[room/8], 1+room, "")
	}
	p := open(t, urlOf(second.Node))
	p.WaitText("#summary", "Live rooms at least 24")
	p.WaitText("#live", "not shown")
	p.check(`$$("#live li").every(room => room.querySelectorAll(".side-row").length == 2)`)
}

func TestAListHoldsStillUnderThePointerAndTheFocus(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	room := uint64(7000)
	next := func() string {
		room += 2
		c.Abort(prefill, decode, room, "", "enough")
		c.Receive(prefill, decode, room+1, "") // makes the lists above longer
		return fmt.Sprint(room)
	}
	first := next()
	p := open(t, urlOf(decode.Node))
	p.Resize(1000, 700)
	p.WaitText("#ended", first)
	p.Press("Tab")
	point := func(x, y any) {
		p.Call("Input.dispatchMouseEvent", browser.Args{"type": "mouseMoved", "x": x, "y": y}, nil)
	}
	holds := func(list string) {
		t.Helper()
		p.Eval(fmt.Sprintf(`window.look = () => [$$("%s :is(li, tr) > :first-child").map(e => e.querySelector("a")?.innerText ?? e.innerText).join(),
			$(%[1]q).getBoundingClientRect().top]; window.before = look()`, list))
		const same = "(look()[0] == before[0] && Math.abs(look()[1] - before[1]) < 4)" // each update scrolls by whole pixels
		next()
		p.awaitUpdate()
		if p.Eval(same) != true {
			t.Errorf("%s has changed from %#v to %#v", list, p.Eval("before"), p.Eval("look()"))
		}
		point(0, 0)
		p.Eval("document.activeElement.blur()")
		p.Wait("!" + same + " && !$('.held')")
	}
	for _, list := range []string{"#ended", "#live"} {
		p.Eval(fmt.Sprintf(`$(%q).scrollIntoView({block: "end"})`, list))
		point(500, p.Eval(fmt.Sprintf(`$(%q).getBoundingClientRect().top + 20`, list)))
		holds(list)
	}
	for _, list := range []string{"#failures", "#pages"} {
		p.Eval(fmt.Sprintf(`$("%s a").focus()`, list))
		holds(list)
	}
}

func TestStaleFiguresAreMarkedWhereverTheReaderIs(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	for room := range uint64(8) {
		c.Complete(prefill, decode, 1+room, "same-request")
	}
	p := open(t, urlOf(decode.Node))
	p.WaitText("#ended", "complete")
	shows := func(text string) {
		t.Helper()
		for _, width := range []int{360, 900, 1360} {
			p.Resize(width, 500)
			p.Eval(`scrollTo(0, 1e5); $("dialog").scrollTop = 1e5`)
			p.Wait(fmt.Sprintf(`(scrollY > 0 || $("dialog").scrollTop > 0) && $$(".notice").some(e => {
				const box = e.getBoundingClientRect();
				return e.innerText.includes(%q) && e.contains(document.elementFromPoint(box.x + 20, box.y + 5));
			})`, text))
		}
	}
	p.Eval(`$(".pause").click()`)
	shows("Paused")
	p.Eval(`$(".pause").click()`)
	p.Visit(p.base + "#room=same-request")
	p.WaitText("#room", "complete")
	p.Eval(`getSelection().selectAllChildren($("dialog"))`)
	ctx, abort := context.WithCancel(t.Context())
	abort()
	_ = decode.Node.Close(ctx) // it reports that it has not waited for its rooms
	shows("The node does not answer")
	p.WaitText("dialog .state", "Offline")
	p.Press("Escape")
	p.Eval(`getSelection().selectAllChildren(document.body); $(".pause").click()`)
	shows("Paused")
	p.Eval(`$(".pause").click()`)
	shows("The node does not answer")
	p.WaitText(".state", "Offline")
}

func TestTheMapGivesTheReasonOfAMismatch(t *testing.T) {
	c, _, decode := twoNodes(t, 1)
	c.Model = harness.ModelOf(3, 8, 128)
	c.Attach(decode.Node, "decode", "decode-next", 1)
	p := open(t, urlOf(decode.Node))
	p.WaitText("#map", "mismatched prefill-a to decode-next", "model")
	p.audit("mismatch")
	p.Resize(1360, 500)
	p.Eval(`$("#map .label a").click()`)
	p.Wait(`$("#pairs tbody tr").getBoundingClientRect().top < innerHeight`)
}

func TestTheMapMarksEveryUnwellServer(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	var answer atomic.Pointer[status.Cluster]
	answer.Store(fleet(1))
	p := openWith(t, decode.Node, "/v1/cluster", &answer)
	for size, shown := range map[int]string{3: ".instance", 4: ".matrix th"} {
		c := fleet(size)
		c.Engines[0].State, c.Engines[2].State, c.Engines[3].State = status.Silent, status.Lost, status.Lost
		c.Engines[2].Why, c.Engines[2].LostAt = "its process has ended", time.Now()
		c.Engines = slices.Delete(c.Engines, 5, 8) // their nodes do not answer
		answer.Store(c)
		for name, fault := range map[string]string{"prefill-0": "1 rank silent", "decode-0": "lost", "prefill-1": "1 of 2 ranks", "decode-1": "unreachable"} {
			p.Wait(fmt.Sprintf(`$$(%q).some(e => e.innerText.includes(%q) && e.innerText.includes(%q))`, shown, name, fault))
		}
		p.audit(fmt.Sprint("unwell-", size))
	}
}

func TestPageNeverCountsPairsThatAreNotAllListed(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	var answer atomic.Pointer[status.Cluster]
	answer.Store(fleet(1))
	p := openWith(t, decode.Node, "/v1/cluster", &answer)
	for _, listed := range []int{0, 1} {
		c := fleet(2)
		c.Self, c.Pairs, c.Missing = fmt.Sprint("lists-", listed), c.Pairs[:listed], []status.Missing{{Node: "gpu-1", OnlyPairs: true}}
		answer.Store(c)
		p.WaitText("header", c.Self)
		p.WaitText("#summary", "Throughput unknown", "Pairs ready unknown")
		for _, region := range []string{"#notices", "#map", "#pairs"} {
			p.WaitText(region, "kvferry pairs --node NAME")
		}
		p.check(`!/No pairs|no data from/.test(document.body.innerText)`)
	}
	p.audit("too-many")
}

func TestEveryClassHasAdviceAndEveryTimeAZone(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	classes := map[string]bool{}
	for kind := range messages.CauseKind_name {
		r := engine.Report{Outcome: &messages.Outcome{Cause: &messages.Cause{Kind: messages.CauseKind(kind)}}}
		classes[r.Class()] = true
	}
	var list status.Rooms
	for class := range classes {
		list.Rooms = append(list.Rooms, status.Room{Room: 7, Role: status.Decode, Instance: class, Outcome: status.Failed, Started: time.Unix(1e9, 0),
			Stages: []status.Stage{}, Steps: []status.Step{}, Cause: &status.Cause{Class: class, Text: class}})
	}
	var answer atomic.Pointer[status.Rooms]
	answer.Store(&list)
	p := openWith(t, decode.Node, "/v1/rooms", &answer)
	p.Call("Emulation.setTimezoneOverride", browser.Args{"timezoneId": "Asia/Tokyo"}, nil)
	p.Visit(p.base + "?again#room=7")
	p.Wait(fmt.Sprintf(`$$("#room article .notice").length == %d`, len(classes)))
	p.check(`$$("#room article .notice p").every(advice => advice.innerText)`)
	p.WaitText("#room .facts", "2001-09-09 10:46:40 GMT+9")
	p.Wait(`$("#failures").innerText`)
	p.Eval(`$(".pause").click()`)
	p.check(`/state at \d\d:\d\d:\d\d GMT\+9/.test(document.body.innerText)`)
}

func TestEveryHourHasTwoDigits(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	p := open(t, urlOf(decode.Node))
	p.Call("Emulation.setTimezoneOverride", browser.Args{"timezoneId": "Asia/Tokyo"}, nil)
	p.Visit(p.base + "?again")
	p.Eval(`void import(new URL("parts.js", $("script[type=module]").src)).then(parts => { window.clock = parts.clock })`)
	p.Wait(`"clock" in window`)
	for hour := range 24 {
		at := time.Date(2001, 9, 9, hour, 4, 5, 0, time.FixedZone("", 9*60*60))
		got, want := p.Eval(fmt.Sprintf("clock(%d)", at.UnixMilli())), at.Format(time.DateTime)+" GMT+9"
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

// pointAt sends mouse events to the middle of an element.
func (p tab) pointAt(selector string, events ...string) {
	p.t.Helper()
	box := fmt.Sprintf("$(%q).getBoundingClientRect()", selector)
	x, y := p.Eval(box+".x + "+box+".width / 2"), p.Eval(box+".y + "+box+".height / 2")
	for _, kind := range events {
		p.Call("Input.dispatchMouseEvent", browser.Args{"type": kind, "x": x, "y": y, "button": "left", "clickCount": 1}, nil)
	}
}

func (p tab) hover(selector string) { p.pointAt(selector, "mouseMoved") }
func (p tab) click(selector string) {
	p.pointAt(selector, "mouseMoved", "mousePressed", "mouseReleased")
}

func TestAListGoesOnWhenTheMouseHasLeftIt(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	c.Abort(prefill, decode, 7000, "", "enough")
	c.Model = harness.ModelOf(3, 8, 128)
	c.Attach(decode.Node, "decode", "decode-next", 1)
	p := open(t, urlOf(decode.Node))
	p.Resize(1360, 2400)
	p.WaitText("#map", "mismatched")
	room := uint64(7000)
	goesOn := func(list string) {
		t.Helper()
		p.hover("h1")
		room++
		c.Abort(prefill, decode, room, "", "enough")
		p.WaitText(list, fmt.Sprint(room))
	}
	p.Press("Tab")
	p.click("#failures a")
	p.WaitText("dialog[open] #room", "enough")
	p.click("#close")
	goesOn("#failures")
	p.click("#failures a")
	p.WaitText("dialog[open] #room", "enough")
	p.Press("Escape")
	goesOn("#failures")
	p.click("#ended li")
	goesOn("#ended")
	p.click("#map .faults a")
	goesOn("#pairs")
}

func TestThePointerHidesNoLostServer(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	c.Abort(prefill, decode, 7, "", "enough")
	var answer atomic.Pointer[status.Cluster]
	healthy, broken := fleet(1), fleet(1)
	healthy.Members, broken.Members = []status.Member{{Name: "gpu-1", State: "alive"}}, []status.Member{{Name: "gpu-1", State: "dead"}}
	broken.Engines[0].State, broken.Engines[0].Why, broken.Engines[0].LostAt = status.Lost, "its process has ended", time.Now()
	answer.Store(healthy)
	p := openWith(t, decode.Node, "/v1/cluster", &answer)
	p.Resize(1360, 700)
	p.WaitText("#failures", "enough")
	p.hover("#failures li")
	answer.Store(broken)
	p.WaitText("#notices", "is lost")
	p.check(`$("#notices").getBoundingClientRect().top >= $("header").getBoundingClientRect().bottom`)

	answer.Store(healthy)
	p.Wait(`!$("#notices").innerText`)
	p.Eval(`$("#nodes").scrollIntoView()`)
	p.hover("#nodes tbody tr")
	answer.Store(broken)
	p.WaitText("#notices", "is lost")
	p.check(`$("#nodes").innerText.includes("dead")`)
}
