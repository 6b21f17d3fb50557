package observe

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/engine"
)

// search returns the numbers of the rooms that a node lists for an ID. The rooms are numbered from 1000 on.
func search(id string, limit int, liveIDs, endedIDs []string) (found []uint64) {
	q, recorder, in := status.RoomQuery{Live: true, Ended: true, ID: id, Limit: limit}, NewRecorder("a"), &engine.Inspection{}
	selection := SelectRooms(q)
	for i, request := range slices.Concat(liveIDs, endedIDs) {
		r := ended(uint64(1000+i), true)
		r.Label = engine.NewLabel(request, "")
		if i >= len(liveIDs) {
			recorder.RoomEnded(r)
		} else if len(in.Requests) < selection.Limit && selection.Match(r.Room, r.Label, engine.HeldByRoom) {
			in.Requests = append(in.Requests, &engine.Live{Report: *r})
		}
	}
	for _, r := range Rooms("a", time.Now(), []*engine.Inspection{in}, recorder.Ended(q), q).Rooms {
		found = append(found, r.Room)
	}
	return found
}

func TestAnIDWithACounterFindsOnlyItsRequest(t *testing.T) {
	// Each form has the ID in the answer, and the engine's own. X is the client's ID.
	forms := map[string][2]string{
		"SGLang":                       {"X", "X"},
		"SGLang, a batch":              {"X", "X_0"},
		"vLLM, a completion":           {"cmpl-X", "cmpl-X-0-1f14e45f"},
		"vLLM, a chat":                 {"chatcmpl-X", "chatcmpl-X-1f14e45f"},
		"vLLM, a chat of many prompts": {"chatcmpl-X", "chatcmpl-X_1-1f14e45f"},
		"vLLM, one of many samples":    {"cmpl-X", "1_cmpl-X-0-1f14e45f"},
		"vLLM, a beam":                 {"cmpl-X", "cmpl-X-0-9f14e45fceea167a-beam-1-1f14e45f"},
		"vLLM, without a random tail":  {"cmpl-X", "cmpl-X-0"},
	}
	clients := []string{"bench-5f3a9c1e-%d", "request%d", "%d-of-a-bench", "r%d", strings.Repeat("long.", 40) + "_%d"}
	for name, form := range forms {
		for _, client := range clients {
			of := func(form string, i int) string { return strings.Replace(form, "X", fmt.Sprintf(client, i), 1) }
			var all []string
			for i := range 120 {
				all = append(all, of(form[1], i))
			}
			reversed := slices.Clone(all)
			slices.Reverse(reversed)
			for _, id := range []string{of(form[0], 1), of("X", 1), of(form[1], 1)} {
				got := slices.Concat(search(id, 2, nil, all), search(id, 2, reversed, nil), search(id, 2, all[:5], all[5:]), search(id, 2, reversed[:115], reversed[115:]))
				if want := []uint64{1001, 1118, 1001, 1118}; !slices.Equal(got, want) {
					t.Errorf("%s, %q: got the rooms %v, want %v", name, id, got, want)
				}
			}
		}
	}
}

func TestASearchKeepsAllOfItsClosestMatches(t *testing.T) {
	ids := []string{"my-job-12", "my-job-12_0", "0_cmpl-my-job-3-0-aa", "1_cmpl-my-job-3-0-aa", "a-8f14e45fceea167a", "b-ceea167a00", "00001000-x"}
	for id, want := range map[string][]uint64{
		"my-job-12": {1000}, "cmpl-my-job-3": {1002, 1003}, "my-job-1": {1000, 1001}, "ceea167a": {1004}, "8f14e45f": {1004}, "00001000": {1000}, "3": nil,
	} {
		if got := search(id, 9, ids, nil); !slices.Equal(got, want) {
			t.Errorf("%q: got the rooms %v, want %v", id, got, want)
		}
	}
}

func TestOnlyWhatAnEngineMakesOfAnIDHasThatID(t *testing.T) {
	isSimilar := func(id, request string) bool {
		return OnlySimilar(id, []status.Room{{Room: 1000, RequestID: engine.NewLabel(request, "").RequestID}})
	}
	forms := map[string][]string{ // by the ID in the answer
		"X":                 {"X", "X_0", "X_12", "X-1f14e45f", "3_X-1f14e45f"},
		"cmpl-X":            {"cmpl-X-0", "cmpl-X-11-1f14e45f", "1_cmpl-X-0-12345678", "cmpl-X-0-9f14e45fceea167a-beam-1-1f14e45f"},
		"chatcmpl-X":        {"chatcmpl-X", "chatcmpl-X-1f14e45f", "2_chatcmpl-X_1-1f14e45f"},
		"generate-tokens-X": {"generate-tokens-X-1f14e45f"},
	}
	for answer, requests := range forms {
		for _, request := range requests {
			for length := range 140 {
				client := strings.Repeat("x", length) + "bench-19"
				of := func(form, client string) string { return strings.Replace(form, "X", client, 1) }
				for _, id := range []string{client, of(answer, client)} {
					if isSimilar(id, of(request, client)) {
						t.Errorf("%q is called similar to %q", of(request, client), id)
					}
					others := []string{client + "9", client + "-retry", client + "-1-retry"}
					if length < 50 { // or the label has lost what differs
						others = append(others, "my-"+client, "my"+client, client+"-7")
					}
					for _, other := range others {
						if !isSimilar(id, of(request, other)) {
							t.Errorf("%q is taken for %q", of(request, other), id)
						}
					}
				}
			}
		}
	}
	for id, request := range map[string]string{"load-run": "load-run-00000019", "job": "7_job", "bench-19-0": "cmpl-bench-19-0-8f14e45f"} {
		if !isSimilar(id, request) {
			t.Errorf("%q is taken for %q", request, id)
		}
	}
	uuid := strings.Repeat("8f14e45f", 4)
	for request, id := range map[string]string{uuid + "-12345678": uuid, "chatcmpl-12345-8f14e45f": "12345", "12345_0": "12345"} {
		if isSimilar(id, request) {
			t.Errorf("%q is called similar to %q", request, id)
		}
	}
	if OnlySimilar("bench-19", nil) || isSimilar("", "a") || isSimilar("1000", "a") {
		t.Error("no rooms, no ID or a room's number is called similar")
	}
}

func TestARefusedUseIsListedBesideTheLiveOne(t *testing.T) {
	live, refused := ended(7, false), ended(7, false)
	refused.Called = live.Called.Add(time.Second)
	engines := []*engine.Inspection{{Requests: []*engine.Live{{Report: *live}}}}
	if got := Rooms("a", time.Now(), engines, []*engine.Report{refused, live}, status.RoomQuery{Limit: 9}).Rooms; len(got) != 2 {
		t.Errorf("got %d entries, want one for each use", len(got))
	}
}
