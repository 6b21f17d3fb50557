package page_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/actors/observe/status"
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
	p.WaitText("#room", "No prefill engine reports this room", "failed", "watched", "Class peer", "the closest request with its number")
	p.Visit(fmt.Sprint(p.base, "?reloaded", watched))
	p.WaitText("#room .facts", "failed", "watched")
	p.Visit(fmt.Sprint(p.base, "?later", saved))
	p.WaitText("#room .facts", "complete", "saved")
}

func TestALinkToAForgottenSideOpensNoOtherRequest(t *testing.T) {
	_, _, decode := twoNodes(t, 1)
	at, uses := time.Unix(1e9, 0).UTC(), 0
	// request returns failed entries that start some time after the link's.
	request := func(id, kind string, after time.Duration, seconds float64, roles ...string) (entries []status.Room) {
		uses++
		for _, role := range roles {
			entries = append(entries, status.Room{Room: 7, Use: uses, RequestID: id, Role: role, Instance: role, Started: at.Add(after), Seconds: seconds,
				Outcome: status.Failed, Cause: &status.Cause{Kind: kind, Class: "caller"}, Stages: []status.Stage{}, Steps: []status.Step{}})
		}
		return entries
	}
	const aborted, refused, P, D = "aborted", "superseded", status.Prefill, status.Decode
	var answer atomic.Pointer[status.Rooms]
	answer.Store(&status.Rooms{Rooms: []status.Room{}})
	p := openWith(t, decode.Node, "/v1/rooms", &answer)
	for i, tc := range []struct {
		name       string
		own, other []status.Room
	}{
		{"decode came a minute later", request("own", aborted, time.Minute, 1, D), nil},
		{"its clock is behind", request("own", aborted, -time.Minute, 1, D), nil},
		{"prefill is left", request("own", aborted, time.Second, 1, P), nil},
		{"only one rank is gone", request("own", aborted, time.Millisecond, 1, P, D), nil},
		{"a refused retry is closer", request("own", aborted, time.Minute, 1, D), request("other", refused, 8*time.Second, 0, P)},
		{"it is the retry, and the first covers its time", request("own", refused, time.Millisecond, 0, D), request("other", aborted, -time.Minute, 120, D)},
		{"only a refused retry is left", nil, request("other", refused, time.Second, 0, P, D)},
		{"only a whole request is left", nil, request("other", aborted, time.Minute, 1, P, D)},
		{"only a much later side is left", nil, request("other", aborted, time.Hour, 1, D)},
	} {
		t.Log(tc.name)
		answer.Store(&status.Rooms{Rooms: append(tc.other, tc.own...)})
		p.Visit(fmt.Sprintf("%s#room=7.0&at=%s&case=%d", p.base, at.Format(time.RFC3339Nano), i))
		if tc.own == nil {
			p.WaitText("#room", "No room matches", "This number was used at other times")
		} else {
			p.WaitText("#room .facts", "Request own")
			p.check(`$$("#room article").length == 1`)
		}
		p.Press("Escape")
		p.Wait(`!location.hash && !$("dialog").open`)
	}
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
