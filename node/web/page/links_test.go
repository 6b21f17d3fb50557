package page_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/node"
)

func TestALinkOutlivesTheSideThatOpenedItsRoom(t *testing.T) {
	c, prefill, decode := twoNodes(t, 1)
	sent := c.Send(prefill, 8, "")
	both := append(sent, c.Receive(prefill, decode, 8, "saved")...)
	sent.Compute()
	c.Wait(both).Free()
	c.Send(prefill, 9, "")
	c.Receive(prefill, decode, 9, "watched")
	p := open(t, urlOf(decode.Node))
	p.WaitText("#ended", "saved")
	saved := p.Eval(`$("#ended a").hash`)
	p.Eval(`$("#live a").click()`)
	p.WaitText("#room .facts", "live", "watched")
	p.check(`!$("#room .notice")`)
	watched := p.Eval("location.hash")

	c.Stop(prefill.Node)
	p.WaitText("#room", "failed", "watched", "Class peer") // the dialog may keep prefill's last state
	p.Visit(fmt.Sprint(p.base, "?reloaded", watched))
	p.WaitText("#room", "No prefill engine reports this room", "failed", "watched")
	p.Visit(fmt.Sprint(p.base, "?later", saved))
	p.WaitText("#room .facts", "complete", "saved")
}

// Each link is copied from the page, and opened again after the node of one side has gone.
func TestEveryLinkWorksWhileEitherNodeLives(t *testing.T) {
	for _, gone := range []string{status.Prefill, status.Decode} {
		t.Run(gone, func(t *testing.T) {
			c, prefill, decode := twoNodes(t, 1)
			p := open(t, urlOf(c.Start("viewer")))
			links := map[string]string{} // the room that each leads to
			copyLink := func(room, selector string) {
				t.Helper()
				link := fmt.Sprintf(`$$(%q).find(a => a.innerText == %q)`, selector, room)
				p.Wait("Boolean(" + link + ")")
				links[p.Eval(link+".hash").(string)] = room
			}

			sent := c.Send(prefill, 1, "at-prefill")
			copyLink("1", "#live a") // before decode has the request
			both := append(sent, c.Receive(prefill, decode, 1, "at-decode")...)
			p.WaitText("#live", "at-decode")
			copyLink("1", "#live a")
			copyLink("1", "#pages a")
			sent.Compute()
			c.Wait(both).Free()
			copyLink("1", "#ended a")
			for _, id := range []string{"at-prefill", "at-decode"} {
				p.Eval(fmt.Sprintf(`$("#search input").value = %q; $("#search").requestSubmit()`, id))
				p.WaitText("dialog[open] #room .facts", "at-prefill, at-decode")
				links[p.Eval("location.hash").(string)] = "1"
				p.Press("Escape")
				p.Wait(`!location.hash && !$("dialog").open`)
			}

			received := c.Receive(prefill, decode, 2, "")
			received[0].Abort("enough")
			c.Wait(received).Free()
			copyLink("2", "#failures a") // before prefill has the request
			copyLink("2", "#pairs a")
			time.Sleep(3 * time.Second)
			if _, err := prefill.Prefill[0].Open(t.Context(), node.SendRequest{Room: 2, Tokens: 1024, RequestID: "late-half"}); err == nil {
				t.Fatal("prefill opens a room that decode has given up")
			}
			p.WaitText("#failures", "late-half")
			copyLink("2", "#failures a")
			copyLink("2", "#pairs a")

			c.Stop(map[string]*node.Node{status.Prefill: prefill.Node, status.Decode: decode.Node}[gone])
			for i, hash := range slices.Sorted(maps.Keys(links)) {
				t.Log(hash)
				p.Visit(fmt.Sprint(p.base, "?", i, hash))
				p.WaitText("dialog[open] #room", "Room "+links[hash], "No "+gone+" engine reports this room")
				p.check(`$$("#room article").length == 1 && !$("#room").innerText.includes("other times")`)
			}
		})
	}
}

func TestALinkOpensNoOtherRequest(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	at, uses := time.Unix(1e9, 0).UTC(), 0
	// request returns an entry on each node. The name of a node is its role, and perhaps a number.
	request := func(id string, after time.Duration, seconds float64, nodes ...string) (entries []status.Room) {
		uses++
		for i, name := range nodes {
			role := strings.TrimRight(name, "2")
			entries = append(entries, status.Room{Room: 7, Use: uses, RequestID: id, Node: name, Role: role, Instance: role, Rank: name,
				Started: at.Add(after + time.Duration(i)*time.Minute), Seconds: seconds,
				Outcome: status.Failed, Cause: &status.Cause{Kind: "aborted", Class: "caller"}, Stages: []status.Stage{}, Steps: []status.Step{}})
		}
		return entries
	}
	const P, D = status.Prefill, status.Decode
	own := request("own", 0, 1, P, D, D+"2")
	var answer atomic.Pointer[status.Rooms]
	answer.Store(&status.Rooms{Rooms: own})
	p := openWith(t, decode.Node, "/v1/rooms", &answer)
	p.WaitText("#failures", "own")
	link := p.Eval(`$("#failures a").hash`)
	for i, tc := range []struct {
		name       string
		own, other []status.Room
	}{
		{"prefill is left", own[:1], nil},
		{"one of decode's nodes is left", own[2:], nil},
		{"a retry is closer", own[1:], request("other", time.Millisecond, 0, P)},
		{"an earlier request covers its time", own[1:], request("other", -time.Minute, 600, P)},
		{"only a retry is left", nil, request("other", time.Millisecond, 0, P, D)},
		{"only an earlier request is left", nil, request("other", -time.Second, 600, P, D)},
		{"only a later decode side is left", nil, request("other", 6*time.Minute, 1, D)},
		{"only a later prefill side is left", nil, request("other", 6*time.Minute, 1, P)},
	} {
		answer.Store(&status.Rooms{Rooms: append(tc.other, tc.own...)})
		p.Visit(fmt.Sprint(p.base, "?", i, link))
		p.Wait(`Boolean($("#room .facts")) || $("#room").innerText.includes("No room matches")`)
		text, want := p.Eval(`$("#room").innerText`).(string), "own"
		if tc.own == nil {
			want = "This number was used at other times"
		}
		if !strings.Contains(text, want) || strings.Contains(text, "\nother") || strings.Contains(text, "No node reports") {
			t.Errorf("%s: got %q, want %q", tc.name, text, want)
		}
	}

	// A link of one side cannot tell its other side from that of another request, and says so.
	answer.Store(&status.Rooms{Rooms: slices.Concat(request("lone", time.Hour, 1, D), request("same side", 0.5e9, 1, P), request("whole", 0.5e9, 1, P, D))})
	p.Visit(fmt.Sprint(p.base, "?lone#room=7.0&prefill=", at.Format(time.RFC3339Nano)))
	p.WaitText("#room", "Request lone", "may be another request")
	p.check(`$$("#room article").length == 1`)
}

func TestAClosedRoomGivesTheFocusBackToItsLink(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	c := fleet(1)
	c.Pairs[0].LastFailure = &status.Failure{Room: 7, Time: time.Now()}
	var answer atomic.Pointer[status.Cluster]
	answer.Store(c)
	p := openWith(t, decode.Node, "/v1/cluster", &answer)
	p.Press("Tab")
	p.Press("Enter") // skips to the pairs
	p.Wait(`$("#pairs:focus")`)
	p.tabTo("#pairs a")
	p.Press("Enter")
	p.WaitText("dialog[open]", "Room 7")
	p.Press("Escape")
	p.Wait(`location.hash == "#pairs"`)
	p.awaitUpdate()
	p.check(`$("#pairs a:focus")`)
}

func TestASearchForSpacesIsRefused(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	p := open(t, urlOf(decode.Node))
	p.tabTo("input")
	p.Type("   ")
	p.Press("Enter")
	p.check(`!location.hash && $("input:focus").validity.valueMissing`)
	p.Type(" 7 ")
	p.Press("Enter")
	p.Wait(`location.hash == "#room=7" && $("dialog").open`)
}
