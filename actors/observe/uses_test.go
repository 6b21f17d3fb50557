package observe

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/messages/codes"
)

// refused is the result of a retry.
const refused = "superseded"

// use describes one request of room 7. An instance of "" has no entries, and result is an outcome, a kind of failure or "".
type use struct {
	at              time.Duration
	prefill, decode string
	result, dp      string
}

// entries has the request's name as its ID. skew is how wrong decode's clock is.
func (u use) entries(name string, ranks int, skew time.Duration) (all []status.Room) {
	for _, side := range []status.Room{{Role: status.Prefill, Instance: u.prefill, Peer: u.decode}, {Role: status.Decode, Instance: u.decode, Peer: u.prefill}} {
		for rank := range ranks {
			r := side
			r.Room, r.RequestID, r.Rank, r.Stage, r.Outcome = 7, name, fmt.Sprint(u.dp, "tp", rank), "commit", u.result
			r.Started, r.Seconds = time.Unix(1e9, int64(rank)*1000).Add(u.at), 0.01
			if r.Role == status.Decode {
				r.Started = r.Started.Add(skew)
			}
			if u.result != "" && u.result != status.Complete {
				r.Outcome, r.Cause = status.Failed, &status.Cause{Kind: u.result}
			}
			if u.result == refused {
				r.Cause.Code = codes.UsedBefore
			}
			if u.result == "repeated" { // as a Go program's second use of a failed room is refused
				r.Cause.Kind, r.Seconds = "aborted", 0
			}
			if r.Instance != "" {
				all = append(all, r)
			}
		}
	}
	return all
}

func TestEachRequestOfANumberIsOneUse(t *testing.T) {
	const done = status.Complete
	chance := rand.New(rand.NewPCG(1, 2))
	for name, uses := range map[string][]use{
		"one request":                     {{0, "p", "d", done, ""}},
		"a refused retry":                 {{0, "p", "d", done, ""}, {8 * time.Second, "p", "d", refused, ""}},
		"a retry while the first is live": {{0, "p", "d", "", ""}, {0, "p", "d", refused, ""}},
		"a retry at prefill alone":        {{0, "p", "d", done, ""}, {time.Second, "p", "", refused, ""}},
		"only decode's first is unknown":  {{0, "p", "", done, ""}, {time.Second, "", "d", refused, ""}},
		"after the guard":                 {{0, "p", "d", done, ""}, {17 * time.Minute, "p", "d", done, ""}, {40 * time.Minute, "p", "d", done, ""}},
		"after a failure":                 {{0, "p", "d", "aborted", ""}, {17 * time.Minute, "p", "d", done, ""}},
		"a retry after a failure":         {{0, "p", "d", "aborted", ""}, {time.Second, "p", "d", refused, ""}},
		"a refusal with the old cause":    {{0, "p", "d", "aborted", ""}, {5 * time.Minute, "p", "d", "repeated", ""}},
		"one side each, far apart":        {{0, "p", "", "expired", ""}, {time.Hour, "", "d", "aborted", ""}},
		"other servers at once":           {{0, "p", "d", done, ""}, {0, "q", "e", done, ""}},
		"another decode server":           {{0, "p", "d", "peer-lost", ""}, {time.Second, "p", "e", refused, ""}},
		"other data-parallel ranks":       {{0, "p", "d", done, ""}, {5 * time.Minute, "p", "d", done, "dp1."}},
	} {
		for _, ranks := range []int{1, 2, 8} {
			for _, skew := range []time.Duration{0, time.Millisecond, -30 * time.Second, time.Minute} {
				var entries []status.Room
				for i, u := range uses {
					entries = append(entries, u.entries(fmt.Sprint(i), ranks, skew)...)
				}
				chance.Shuffle(len(entries), func(i, k int) { entries[i], entries[k] = entries[k], entries[i] })
				found := map[string]bool{}
				numbers := map[int]bool{}
				for _, r := range WithUses(entries) {
					found[fmt.Sprint(r.RequestID, "=", r.Use)], numbers[r.Use] = true, true
				}
				if len(found) != len(uses) || len(numbers) != len(uses) {
					t.Errorf("%s, %d ranks, decode's clock %v off: got the uses %v", name, ranks, skew, found)
				}
			}
		}
	}
}

func TestTheSidesOfOneRequestStayTogether(t *testing.T) {
	prefill := func(result string, ranks int) []status.Room { return use{0, "p", "", result, ""}.entries("", ranks, 0) }
	decode := func(result string, at time.Duration, ranks int) []status.Room {
		return use{at, "", "d", result, ""}.entries("", ranks, 0)
	}
	misled := decode("expired", 0, 1)
	misled[0].Peer, misled[0].Stage = "another", "peer"
	for name, entries := range map[string][]status.Room{
		"a clock is a day wrong":         append(prefill(status.Complete, 2), decode(status.Complete, 24*time.Hour, 2)...),
		"decode comes after the failure": append(prefill("expired", 2), decode("expired", time.Hour, 2)...),
		"and is refused at once":         append(prefill("aborted", 2), decode("repeated", time.Hour, 2)...),
		"their results differ":           append(prefill("peer-lost", 2), decode(status.Complete, time.Minute, 2)...),
		"one is still live":              append(prefill("", 2), decode("aborted", 0, 2)...),
		"decode names another prefill":   append(prefill("expired", 1), misled...),
		"many ranks":                     append(prefill(status.Complete, 144), decode(status.Complete, 0, 320)...),
	} {
		for _, r := range WithUses(entries) {
			if r.Use != 0 {
				t.Fatalf("%s: %s/%s is taken for another request", name, r.Instance, r.Rank)
			}
		}
	}
}

// A router may give all its requests one number.
func BenchmarkUsesOfOneNumber(b *testing.B) {
	var entries []status.Room
	for i := range 1250 {
		entries = append(entries, use{time.Duration(i) * time.Second, "p", "d", "superseded", ""}.entries("", 8, 0)...)
	}
	for b.Loop() {
		WithUses(entries)
	}
}

// A router retries at once, so decode's half of the first request may end next to the refusal.
func TestALateHalfStaysWithItsRequestBesideARetry(t *testing.T) {
	const old, ms = "aborted", time.Millisecond
	for _, decode := range []string{"d", "e"} {
		for _, ranks := range []int{1, 2} {
			for _, late := range []time.Duration{100 * ms, 500 * ms, 590 * ms, 650 * ms} {
				entries := slices.Concat(
					use{0, "p", "", old, ""}.entries("first", ranks, 0), use{late, "", "d", old, ""}.entries("first", ranks, 0),
					use{600 * ms, "p", "", refused, ""}.entries("second", ranks, 0), use{800 * ms, "", decode, refused, ""}.entries("second", ranks, 0))
				for i := range entries {
					entries[i].Stage = "peer"
				}
				for _, r := range WithUses(entries) {
					if isSecond := r.RequestID == "second"; isSecond != (r.Use == 1) {
						t.Errorf("a retry at %s, %d ranks, %v late: the %s request at %s has use %d", decode, ranks, late, r.RequestID, r.Instance, r.Use)
					}
				}
			}
		}
	}
}

// One side of a request has met the other. Neither a duration nor a text makes the other side's entry a retry.
func TestOnlyTheCodeMakesAnEntryARetry(t *testing.T) {
	for _, result := range []string{status.Complete, "aborted", ""} {
		for _, tc := range []struct {
			cause   status.Cause
			seconds float64
			isRetry bool
		}{
			{status.Cause{Kind: "superseded", Code: codes.UsedBefore, Text: "other words"}, 300, true},
			{status.Cause{Kind: "superseded", Text: "room 7 was used before"}, 1, false},
			{status.Cause{Kind: "aborted"}, 0, false},
		} {
			entries := append(use{0, "", "d", result, ""}.entries("", 1, 0), use{time.Second, "p", "", "failed", ""}.entries("", 1, 0)...)
			entries[1].Cause, entries[1].Seconds = &tc.cause, tc.seconds
			if got := WithUses(entries)[1].Use == 1; got != tc.isRetry {
				t.Errorf("decode's result is %q, and prefill's %v after %v s: got another request: %t", result, tc.cause, tc.seconds, got)
			}
		}
	}
}
