package page_test

import (
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kvferry/node"
	"kvferry/tests/support/browser"
	"kvferry/tests/support/freeze"
	"kvferry/tests/support/harness"
	"kvferry/tests/support/incident"
)

var (
	update = flag.Bool("update", false, "write the screenshots in docs/img")
	review = flag.String("screenshots", "", "write a screenshot of every audited state to this `folder`")
)

// The tests drive Chromium, from PATH or $CHROMIUM, against real nodes.
func TestMain(m *testing.M) { incident.Main(m) }

// tab is the page of a node.
type tab struct {
	*browser.Page
	t    *testing.T
	base string
}

// open loads the page. At the end of the test it checks that all requests went below base.
func open(t *testing.T, base string) tab {
	p := tab{browser.Open(t, base), t, base}
	t.Cleanup(func() {
		for _, url := range p.Requests() {
			if !strings.HasPrefix(url, base) {
				t.Errorf("the page requested %s, which is not below %s", url, base)
			}
		}
	})
	p.WaitText(".state", "Updating")
	return p
}

func urlOf(n *node.Node) string { return "http://" + n.HTTPAddress() + "/" }

func twoNodes(t *testing.T, tp int) (c *incident.Cluster, prefill, decode incident.Instance) {
	browser.Find(t)
	c = incident.New(t)
	prefill, decode = c.Attach(c.Start("gpu-1"), "prefill", "prefill-a", tp), c.Attach(c.Start("gpu-2"), "decode", "decode-a", 2)
	c.Pair(prefill, decode)
	return c, prefill, decode
}

func (p tab) check(condition string) {
	p.t.Helper()
	if p.Eval("Boolean("+condition+")") != true {
		p.t.Errorf("not true: %s", condition)
	}
}

// tabTo presses Tab until an element that matches the selector has a visible focus.
func (p tab) tabTo(selector string) {
	p.t.Helper()
	for range 100 {
		if p.Press("Tab"); p.Eval(fmt.Sprintf("document.activeElement.matches(%q)", selector)) == true {
			p.check(`getComputedStyle(document.activeElement).outlineStyle != "none"`)
			return
		}
	}
	p.t.Fatalf("Tab does not reach %s", selector)
}

// violations returns what axe-core finds. $AXE_CORE is the path of axe.min.js from the npm package.
func (p tab) violations() any {
	script, err := os.ReadFile(os.Getenv("AXE_CORE"))
	if err != nil {
		p.t.Fatal(err)
	}
	if p.Eval("typeof axe") == "undefined" {
		p.Eval(string(script) + ";0")
	}
	return p.Eval(`axe.run({preload: false, resultTypes: ["violations"]}).then(r =>
		r.violations.map(v => [v.id, v.nodes[0].html, v.nodes[0].failureSummary].join(": ")).join("\n"))`)
}

// audit checks the layout and the accessibility of the current state: narrow and wide, light and dark.
func (p tab) audit(name string) {
	p.t.Helper()
	for _, look := range []struct {
		scheme string
		width  int
	}{{"dark", 360}, {"light", 1360}} {
		p.Prefer(look.scheme)
		p.Resize(look.width, 2000)
		p.check(`[$("html"), $("dialog")].every(e => e.scrollWidth <= e.clientWidth)`)
		p.check(`!/undefined|NaN|\[object|\bnull\b/.test(document.body.innerText)`)
		if *review != "" {
			p.Screenshot(filepath.Join(*review, name+"-"+look.scheme+".png"))
		}
		if os.Getenv("AXE_CORE") != "" {
			if found := p.violations(); found != "" {
				p.t.Errorf("%s, %s: %s", name, look.scheme, found)
			}
		}
	}
}

func (p tab) illustrate(name, scheme string, width, height int) {
	if *update {
		p.Prefer(scheme)
		p.Resize(width, height)
		p.Screenshot("../../../docs/img/" + name + ".webp")
	}
}

func TestAccessibilityAuditFindsFaults(t *testing.T) {
	if browser.Find(t); os.Getenv("AXE_CORE") == "" {
		t.Skip("no test audits accessibility: run npm install axe-core, and set AXE_CORE to the path of axe.min.js")
	}
	p := open(t, urlOf(incident.New(t).Start("alone")))
	p.Eval(`$("h2").style.color = "#ddd"; $("img").removeAttribute("alt")`)
	if found := fmt.Sprint(p.violations()); !strings.Contains(found, "color-contrast") || !strings.Contains(found, "image-alt") {
		t.Errorf("the audit found only: %s", found)
	}
}

func TestPageExplainsFaults(t *testing.T) {
	c, prefill, decode := twoNodes(t, 4)
	second := c.Attach(c.Start("gpu-3"), "decode", "decode-b", 1)
	process, doomed := c.StartProcess("gpu-4", "prefill-b")
	c.Pair(prefill, second)
	c.Pair(doomed, decode)
	p := open(t, urlOf(decode.Node))
	p.WaitText("#summary", "Pairs ready 4 of 4")
	room := uint64(5000)
	traffic := func(rooms int) {
		for range rooms {
			room++
			c.Complete(prefill, []incident.Instance{decode, decode, second}[room%3], room, fmt.Sprintf("chatcmpl-%08x", uint32(room*2654435761))).Free()
		}
	}

	c.Complete(prefill, second, 4709, "chatcmpl-c9f0f895") // its caller keeps the pages
	c.Abort(prefill, decode, 4710, "chatcmpl-45c48cce", "the client disconnected")
	c.Receive(prefill, decode, 4711, "chatcmpl-8f14e45f")
	traffic(80)
	c.Send(prefill, 4711, "")[:3].Compute() // one rank is slow
	traffic(60)
	c.Send(prefill, 18446744073709551615, "chatcmpl-d3d94468").Compute() // decode never comes
	traffic(120)
	p.WaitText("#map", "prefill-a", "4 ranks on gpu-1", "B/s", "idle")
	p.WaitText("#live", "18446744073709551615", "waits for a decode engine to ask", "prefill-a/tp3", "waits for this engine to compute")
	p.WaitText("#pages tbody tr", "4709", "decode-b", "64 of 512", "0-63", "the caller to free the pages")
	p.WaitText("#pages", "tp3: waits for this engine to compute")
	p.WaitText("#failures li", "caller", "4710", "the client disconnected")
	p.WaitText("#ended", fmt.Sprint(room), "complete", "4 MiB")
	p.WaitText("#pairs", "ready", "mapped", "tcp: ", "Last failure")
	p.illustrate("page", "light", 1360, 950)
	p.audit("busy")

	p.Visit("about:blank")
	p.Visit(p.base + "#room=8f14e45f") // only decode knows this ID
	p.WaitText("#room", "4711", "prefill-a/tp3", "data from prefill-a/tp3", "64 pages held by the room", "granted by decode")
	p.illustrate("room", "dark", 952, 920)
	p.audit("room")
	p.Press("Escape")

	lost := c.Receive(doomed, decode, 4712, "")
	p.WaitText("#live", "4712")
	freeze.Process(t, process.PID)
	p.WaitText("#notices", "Incomplete: no data from gpu-4. no answer in time")
	c.Wait(lost)
	p.WaitText("#failures", "peer 4712", "gpu-4")
	p.audit("frozen")
	process.Kill()
	p.WaitText("#nodes tbody tr", "gpu-4", "dead")
	p.WaitText("#summary", "Nodes alive 3 of 4", "Pairs ready 2 of 4", "1 server lost")
	p.WaitText("#notices", "The prefill server prefill-b is lost", "1 rank on gpu-4")
	p.WaitText("#map", "prefill-b", "lost")
	p.audit("lost")
	p.Visit(p.base + "#room=4712")
	p.WaitText("#room", "A node or an engine died or left", "No prefill engine reports this room")
	p.audit("failure")
}

func TestPageWorksByKeyboardAndKeepsTextAsText(t *testing.T) {
	const request, reason = `"><img src=x onerror=alert(1)>&amp;#+%`, `<script>alert(2)</script><b>bold</b>`
	c, prefill, decode := twoNodes(t, 1)
	c.Receive(prefill, decode, 1, request)
	c.Abort(prefill, decode, 2, request, reason+"\u202e\x1b")
	proxy := httptest.NewServer(http.StripPrefix("/kv", &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(&url.URL{Scheme: "http", Host: decode.Node.HTTPAddress()}) // without X-Forwarded-For, so the page shows all
	}}))
	t.Cleanup(proxy.Close)
	p := open(t, proxy.URL+"/kv/")
	for _, region := range []string{"#live", "#pages", "#ended", "#failures"} {
		p.WaitText(region, request)
	}
	p.WaitText("footer", "Events as JSON")
	p.WaitText("#pairs", reason+`\u202e\u001b`)

	p.tabTo("input")
	p.Type(request)
	p.Press("Enter")
	p.WaitText("#room", request, reason, "live", "failed")
	p.check(`document.images.length == 1 && document.scripts.length == 1 && !$("b")`)
	p.Press("Escape")
	p.Wait(`!location.hash && $("input:focus")`)

	p.tabTo("#theme")
	p.Press("Enter")
	p.tabTo("#failures a")
	p.Press("Enter")
	p.WaitText("dialog[open]", "Room 2", reason)
	p.Press("Enter") // on Close
	p.Wait(`!location.hash && $("#failures a:focus")`)

	p.Visit(p.base + "?again#room=999")
	p.WaitText("#room", "No room matches")
	p.check(`getComputedStyle($("html")).colorScheme == "dark"`)
}

func TestPageTellsAStrangerWhatIsHidden(t *testing.T) {
	const line = "Request IDs, the details of failures, and the log are hidden. To see them"
	c, prefill, decode := twoNodes(t, 1)
	c.Receive(prefill, decode, 7001, "private-id")
	c.Abort(prefill, decode, 7002, "private-id", "a private reason")
	proxy := httptest.NewServer(httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: decode.Node.HTTPAddress()})) // declares itself
	t.Cleanup(proxy.Close)
	p := open(t, proxy.URL+"/")
	p.WaitText("#notices", line, "ssh -L")
	p.WaitText("#live", "7001", "waits for prefill to have the request")
	p.WaitText("#pages", "7001")
	p.WaitText("#failures", "caller", "7002", "aborted (details hidden)")
	p.WaitText("#pairs", "Last failure", "aborted (details hidden)")
	p.audit("hidden")
	p.WaitText("#notices", "kvferry rooms --token-file")
	p.check(`$("#search input").placeholder == "Room number" && !$("footer").innerText.includes("Events")`)
	p.Visit(p.base + "#room=7002")
	p.WaitText("#room", line, "kind aborted")
	p.check(`!document.body.textContent.includes("private")`)
	for _, id := range []string{"private-id", "another-id"} {
		p.Visit(p.base + "#room=" + id)
		p.WaitText("#room-title", id)
		p.WaitText("#room", "You can find a room only by its number", line)
	}
}

func TestUpdatesDoNotDisturbTheReader(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	complete := func(from, to uint64) {
		for room := from; room <= to; room++ {
			c.Complete(prefill, decode, room, "").Free()
		}
	}
	complete(7001, 7020)
	c.Receive(prefill, decode, 1, "selected")
	p := open(t, urlOf(decode.Node))
	p.WaitText("#ended", "7020")
	p.tabTo("#ended a")
	p.Press("Enter") // the list goes on behind the dialog
	p.WaitText("#room", "7020")
	p.Eval(`$("#ended").scrollTop = 100; scrollTo(0, 300)`)
	complete(7021, 7050) // pushes the focused room out of the list
	p.WaitText("#ended", "7050")
	p.check(`$("#ended").scrollTop == 100 && scrollY == 300`)
	p.Press("Escape")
	p.Wait(`$(".outdated a:focus")?.textContent == "7020"`)
	p.Eval(`getSelection().selectAllChildren($("#live li")); window.selected = String(getSelection())`)
	p.awaitUpdate()
	p.check(`selected.includes("selected") && String(getSelection()) == selected`)
	p.Eval("getSelection().removeAllRanges()")

	sendsNoRequests := func(when string) {
		time.Sleep(500 * time.Millisecond) // for requests that have just begun
		before := len(p.Requests())
		if time.Sleep(2500 * time.Millisecond); len(p.Requests()) > before {
			t.Errorf("while %s, the page requests %v", when, p.Requests()[before:])
		}
	}
	p.tabTo(".pause")
	p.Press("Enter")
	p.WaitText(".state", "Paused")
	complete(7051, 7051)
	sendsNoRequests("paused")
	p.Press("Enter")
	p.WaitText("#ended", "7051")
	p.check(`!$(".outdated, .held")`)

	p.Call("Target.createTarget", browser.Args{"url": "about:blank"}, nil)
	p.Wait("document.hidden")
	sendsNoRequests("hidden")
	complete(7052, 7052)
	p.Call("Page.bringToFront", nil, nil)
	p.WaitText("#ended", "7052")
}

func TestPageFromEmptyToLargeToGone(t *testing.T) {
	browser.Find(t)
	c := incident.New(t)
	a := c.Start("gpu-1")
	p := open(t, urlOf(a))
	p.WaitText("main", "No engine is attached yet", "No failures", "No live rooms", "No pages are held", "No pairs")
	p.audit("empty")

	b := c.Start("gpu-2")
	for i := range 24 {
		prefill, decode := c.Attach(a, "prefill", fmt.Sprint("prefill-", i), 1), c.Attach(b, "decode", fmt.Sprint("decode-", i), 1)
		c.Pair(prefill, decode)
		c.Complete(prefill, decode, uint64(i+1), "").Free()
	}
	c.Attach(a, "prefill", "inference-7d9f8b6c5-x2x4z_10.12.0.17_30000", 1)
	c.Model = harness.ModelOf(3, 8, 128)
	c.Attach(b, "decode", "decode-next", 1)
	p.WaitText("#summary", "600 of 625", "25 not ready")
	p.WaitText("#pairs tbody tr", "decode-next", "mismatched", "model")
	p.WaitText("#pairs", "not shown: 525")
	p.check(`$$(".matrix [role=img]").length == 625`)
	p.audit("large")

	address := a.HTTPAddress()
	if err := a.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.WaitText(".stale", "The node does not answer", "This is the state at")
	p.WaitText(".state", "Offline")
	p.audit("gone")
	c.Start("gpu-9", func(c *node.Config) { c.HTTP, c.Join = address, nil })
	p.WaitText("header", "seen from gpu-9", "Updating")
	p.check(`!$("#notices").innerText && !$(".stale").innerText`)
}

func TestRoomsShowLongNamesInOneLineAndTheirChecksums(t *testing.T) {
	const prefillPod, decodePod = "llama-70b-prefill-7d9f8b6c5-x2x4z", "llama-70b-decode-5c6b8f9d7-q7k2m"
	browser.Find(t)
	c, off := incident.New(t), func(c *node.Config) { c.Verify = "off" }
	prefill, decode := c.Attach(c.Start("gpu-1", off), "prefill", "prefill-a", 1), c.Attach(c.Start("gpu-2"), "decode", "decode-a", 2)
	c.Pair(prefill, decode)
	longPrefill := c.Attach(c.Start(prefillPod), "prefill", prefillPod+"_8100_d3976104", 1)
	longDecode := c.Attach(c.Start(decodePod), "decode", decodePod+"_8200_510cbfff", 2)
	c.Pair(longPrefill, longDecode)
	c.Abort(prefill, decode, 7001, "", "the client disconnected")
	c.Abort(longPrefill, longDecode, 7002, "", "the client disconnected")
	p := open(t, urlOf(decode.Node))
	p.WaitText("#ended", "7001", "7002", "prefill-a", "decode-a", prefillPod, decodePod)
	p.Resize(1360, 950)
	p.check(`new Set([...$$("#ended .side-row > :first-child")].map(name => name.offsetHeight)).size == 1`)
	p.check(`$("#ended [title^=` + prefillPod + `_8100_d3976104]")`)

	for room := uint64(7003); room <= 7008; room++ {
		c.Complete(longPrefill, longDecode, room, "chatcmpl-8f14e45fceea167a5a36dedd4bea2543").Free()
	}
	c.Receive(longPrefill, longDecode, 7009, "")
	p.WaitText("#ended", "7008")
	p.WaitText("#live", "7009")
	p.audit("pods")
	p.Visit(p.base + "#room=7008")
	p.WaitText("#room", prefillPod+"_8100_d3976104")
	p.WaitText("#room .facts", "Checksums", "equal")
	p.audit("verified")

	c.Complete(prefill, decode, 7010, "").Free()
	p.Visit(p.base + "#room=7010")
	p.WaitText("#room .facts", "7010", "Checksums", "unchecked")
	p.Visit(p.base + "#room=7009")
	p.WaitText("#room .facts", "7009", "live")
	p.check(`!$("#room .facts").innerText.includes("Checksums")`)
}
