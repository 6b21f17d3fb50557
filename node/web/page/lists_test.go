package page_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"kvferry/actors/observe/status"
	"kvferry/tests/support/browser"
)

// asPhone gives the tab a small screen with touch.
func (p tab) asPhone() {
	p.Call("Emulation.setDeviceMetricsOverride", browser.Args{"width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": true}, nil)
	p.Call("Emulation.setTouchEmulationEnabled", browser.Args{"enabled": true}, nil)
}

func (p tab) tap(selector string) {
	p.t.Helper()
	p.Eval(fmt.Sprintf(`$(%q).scrollIntoView({block: "center"})`, selector))
	box := fmt.Sprintf("$(%q).getBoundingClientRect()", selector)
	finger := browser.Args{"x": p.Eval(box + ".x + 8"), "y": p.Eval(box + ".y + 8")}
	p.Call("Input.dispatchTouchEvent", browser.Args{"type": "touchStart", "touchPoints": []any{finger}}, nil)
	p.Call("Input.dispatchTouchEvent", browser.Args{"type": "touchEnd", "touchPoints": []any{}}, nil)
}

func TestAListInUseKeepsItsRowsAndUpdatesTheirValues(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	var answer atomic.Pointer[status.Cluster]
	answer.Store(fleet(2))
	p := openWith(t, decode.Node, "/v1/cluster", &answer)
	p.Resize(1360, 700)
	broken := fleet(3)
	broken.Pairs = broken.Pairs[1:] // prefill-0 with decode-1 is now the first
	for _, pair := range []*status.Pair{&broken.Pairs[0], &broken.Pairs[3]} {
		pair.Ready, pair.State, pair.Why = false, status.Lost, []string{strings.Repeat("a long reason ", 20)}
	}
	const third = "#pairs tbody tr:nth-child(3)"
	for name, use := range map[string]func(){
		"the pointer": func() { p.hover(third + " td") },
		"the focus":   func() { p.Press("Tab"); p.Eval(`$("#pairs").focus()`) },
		"a selection": func() { p.Eval(`getSelection().selectAllChildren($("` + third + ` td"))`) },
	} {
		t.Log(name)
		p.hover("h1")
		p.Eval(`document.activeElement.blur(); getSelection().removeAllRanges()`)
		answer.Store(fleet(2))
		p.Wait(`$$("#pairs tbody tr").length == 4 && !$("#pairs .bad, .outdated")`)
		p.Eval(`$("#pairs").scrollIntoView({block: "center"})`)
		use()
		p.Eval(`window.names = () => $$("#pairs tbody tr").map(row => row.cells[0].innerText + row.cells[1].innerText).join(); window.before = names()`)
		answer.Store(broken)
		p.WaitText("#pairs tbody tr:nth-child(2)", "lost", "a long reason")
		p.WaitText("#pairs tbody tr:nth-child(4)", "lost")
		p.check(`names() == before && !$("#pairs tbody tr").innerText.includes("ready") && $("#pairs tbody tr.outdated:first-child")`)
		if name == "the pointer" {
			p.awaitUpdate()
			p.check(`$("` + third + `").matches(":hover")`)
		}
		answer.Store(&status.Cluster{Members: []status.Member{}, Engines: []status.Engine{}, Pairs: []status.Pair{}})
		p.Wait(`$$("#pairs tr.outdated").length >= 4 && names() == before`)
	}
}

func TestATouchHoldsNoList(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	room := uint64(7000)
	goesOn := func(p tab) {
		t.Helper()
		room++
		c.Abort(prefill, decode, room, "", "enough")
		p.WaitText("#failures li", fmt.Sprint(room))
	}
	p := open(t, urlOf(decode.Node))
	p.asPhone()
	goesOn(p)
	p.tap("#failures li p")
	p.Wait(`$("#failures:hover")`)
	goesOn(p)
	p.tap("#failures a")
	p.WaitText("dialog[open] #room", "enough")
	p.Eval("history.back()")
	p.Wait(`!$("dialog").open`)
	goesOn(p)
	p.check(`!$(".held")`)
	p.hover("#failures li p") // a laptop has both
	p.Wait(`$("#failures.held")`)
}

func TestAPhoneShowsEveryPairWithoutASwipe(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	c := fleet(2)
	c.Pairs[0].Ready, c.Pairs[0].State, c.Pairs[0].Why = false, "mismatched", []string{strings.Repeat("a long reason ", 60)}
	var answer atomic.Pointer[status.Cluster]
	answer.Store(c)
	p := openWith(t, decode.Node, "/v1/cluster", &answer)
	p.asPhone()
	p.WaitText("#pairs", "mismatched")
	p.check(`$("#pairs").scrollWidth <= $("#pairs").clientWidth && $("#pairs").scrollHeight <= $("#pairs").clientHeight`)
	p.audit("phone")
}

func TestTheFirstLinkSkipsToThePairs(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	p := open(t, urlOf(decode.Node))
	p.Press("Tab")
	p.Press("Enter")
	p.Wait(`document.activeElement == $("#pairs")`)
}

func TestAHeldRowNeverBecomesAnotherRequest(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	otherPrefill, otherDecode := c.Attach(prefill.Node, "prefill", "prefill-b", 1), c.Attach(decode.Node, "decode", "decode-b", 1)
	c.Pair(otherPrefill, otherDecode)
	receive := c.Receive(prefill, decode, 9, "first")
	p := open(t, urlOf(decode.Node))
	p.Resize(1360, 1400)
	p.WaitText("#live", "first")
	p.hold("#live")
	send := c.Send(prefill, 9, "first")
	p.WaitText("#live li:not(.outdated)", "prefill-a/tp0")
	send.Compute()
	c.Wait(append(send, receive...)).Free()
	c.Receive(otherPrefill, otherDecode, 9, "second")
	p.awaitUpdate()
	p.check(`$("#live li.outdated").innerText.includes("first") && !$("#live").innerText.includes("second")`)
}

// hold tabs to the first link of a list. The pointer would slip off the list if a slow node caused a notice above it.
func (p tab) hold(list string) {
	p.t.Helper()
	p.Press("Tab")
	p.Eval(fmt.Sprintf(`$("%s a").focus()`, list))
	p.Wait(fmt.Sprintf(`$("%s.held")`, list))
}

func TestARowThatHasLeftItsListStaysReadable(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	p := open(t, urlOf(decode.Node))
	p.Eval(`window.notes = list => [...document.querySelectorAll(list + " .outdated *")]
		.flatMap(e => ["::before", "::after"].map(part => getComputedStyle(e, part))).filter(style => style.content.includes("no longer"))`)
	room := uint64(7000)
	for _, list := range []string{"#live", "#pages"} {
		room++
		receive := c.Receive(prefill, decode, room, "")
		p.WaitText(list, fmt.Sprint(room))
		p.hold(list)
		receive[0].Abort("enough")
		c.Wait(receive).Free()
		p.Wait(fmt.Sprintf(`$("%s .outdated .badge")`, list))
		p.check(fmt.Sprintf(`notes(%q).length == 1 && notes(%[1]q)[0].position == "static"`, list)) // so it covers no text
		p.check(fmt.Sprintf(`getComputedStyle($("%s .outdated .badge")).visibility == "hidden"`, list))
	}
	for _, list := range []string{"#ended", "#failures"} {
		p.WaitText(list, fmt.Sprint(room))
		p.hold(list)
		for range 25 {
			room++
			c.Abort(prefill, decode, room, "", "later")
		}
		p.Wait(fmt.Sprintf(`$("%s .outdated")`, list))
		p.check(fmt.Sprintf(`notes(%q).length == 0 && $("%[1]s .outdated").innerText.includes("✕")`, list))
		p.check(fmt.Sprintf(`$$("%s :is(.badge, .stage)").every(e => e.checkVisibility({visibilityProperty: true}))`, list))
	}
}

func TestAPhoneHasButtonsForAFinger(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	p := open(t, urlOf(decode.Node))
	p.asPhone()
	for _, id := range []string{"7", "18446744073709551615.0", strings.Repeat("long-id-", 12)} {
		p.Visit(p.base + "#room=" + id)
		p.WaitText("dialog[open] #room-title", id)
		p.check(`$("#close").offsetTop == $("dialog .pause").offsetTop && $("dialog").scrollWidth <= $("dialog").clientWidth`)
	}
	p.check(`$$("button, input").every(control => control.offsetHeight >= 44)`)
	if *review != "" {
		p.Screenshot(filepath.Join(*review, "fingers.png"))
	}
}
