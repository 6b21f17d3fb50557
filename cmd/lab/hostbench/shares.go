package hostbench

import (
	"regexp"
	"slices"
	"time"
)

// part is work that a profile shows by the functions on a stack.
type part struct {
	name    string
	in, out []string // patterns for whole names: the stack has a function of in, and none of out
}

const verbs = `kvferry/transport/rdma/verbs\.`

// shared lists the locks and the goroutines that the ranks of a host share. A sample may belong to one of each.
var shared = []part{
	{
		// Functions that take the lock count as a whole, except for the waits and the work that they do without it.
		name: "provider's lock",
		in:   []string{`kvferry/transport/rdma/.*Locked`, verbs + `\(\*Provider\)\.(Post|Grant|Revoke|Quiesce)`, verbs + `\(\*stripe\)\.take`},
		out:  []string{`internal/sync\.\(\*Mutex\)\.(lockSlow|unlockSlow)`, verbs + `\(\*stripe\)\.flushArrivals`, verbs + `\(\*chain\)\.cut`, `kvferry/transport/rdma\.\(\*Permit\)\.CoversAll`},
	},
	{name: "transport actor", in: []string{`kvferry/actors/transport\.\(\*Actor\)\.Receive`}},
	{name: "peer actor", in: []string{`kvferry/actors/peers\.\(\*peer\)\.Receive`}},
	{name: "event pump", in: []string{verbs + `\(\*Provider\)\.Poll`}},
	{name: "channel reader", in: []string{verbs + `\(\*session\)\.read`}},
	{name: "channel writer", in: []string{verbs + `\(\*channel\)\.run`}},
	{name: "remoting reader", in: []string{`kvferry/node/remoting\.\(\*inbox\)\.Receive`}},
	{name: "remoting writer", in: []string{`kvferry/node/remoting\.\(\*outgoing\)\.connect`}},
	{name: "gRPC reader", in: []string{`.*/transport\.\(\*http2Server\)\.HandleStreams`}},
	{name: "gRPC writer", in: []string{`.*/transport\.\(\*loopyWriter\)\.run`}},
}

// posting is the bare posting loop: it fills work requests and hands them to the card.
var posting = part{name: "posting", in: []string{verbs + `\(\*queuePair\)\.post`}}

func whole(pattern string) *regexp.Regexp { return regexp.MustCompile("^(?:" + pattern + ")$") }

// matcher returns a function that reports whether a stack belongs to the part.
func (p part) matcher() func(functions []string) bool {
	anyOf := func(patterns []string) func(string) bool {
		var all []*regexp.Regexp
		for _, pattern := range patterns {
			all = append(all, whole(pattern))
		}
		matches := map[string]bool{}
		return func(f string) bool {
			if _, known := matches[f]; !known {
				matches[f] = slices.ContainsFunc(all, func(r *regexp.Regexp) bool { return r.MatchString(f) })
			}
			return matches[f]
		}
	}
	in, out := anyOf(p.in), anyOf(p.out)
	return func(functions []string) bool {
		return slices.ContainsFunc(functions, in) && !slices.ContainsFunc(functions, out)
	}
}

// shares is the CPU time of a run, by who has used it.
type shares struct {
	sender, receiver time.Duration
	posting          time.Duration // at the sender
	serial           time.Duration // of the busiest shared lock or goroutine
	busiest          string
}

// divide splits the CPU time of a run by its samples. The runtime's own work, such as scheduling and collecting
// garbage, is split between the hosts in proportion to their other work.
func divide(samples []sample, used time.Duration) (s shares) {
	count := func(host string, has func([]string) bool) (n float64) {
		for _, x := range samples {
			if x.host == host && has(x.functions) {
				n += float64(x.count)
			}
		}
		return n
	}
	all := func([]string) bool { return true }
	sender, receiver := count(prefill, all), count(decode, all)
	if sender+receiver == 0 {
		return s
	}
	each := float64(used) / (sender + receiver + count("", all) + count(engines, all))
	used -= time.Duration(each * count(engines, all))
	s.sender = time.Duration(float64(used) * sender / (sender + receiver))
	s.receiver, s.posting = used-s.sender, time.Duration(each*count(prefill, posting.matcher()))
	for _, p := range shared {
		has := p.matcher()
		for _, host := range []string{prefill, decode} {
			// A sample without a label may belong to either host.
			if d := time.Duration(each * (count(host, has) + count("", has))); d > s.serial {
				s.serial, s.busiest = d, host+": "+p.name
			}
		}
	}
	return s
}
