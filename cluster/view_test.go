package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

var self = Member{Name: "self", Incarnation: 5, Address: "10.0.0.1:1", Gossip: "10.0.0.1:2", VersionMin: 1, VersionMax: 1}

// place returns a member on the given host.
func place(name string, incarnation uint64, host string) Member {
	return Member{
		Name: name, Incarnation: incarnation, VersionMin: 1, VersionMax: 1,
		Address: host + ":1", Gossip: host + ":2",
	}
}

// play runs a scenario and returns its transcript: each command, followed by its indented output. The
// commands are:
//
//	alive NAME INCARNATION HOST   gossip reports the node alive
//	dead NAME INCARNATION         gossip reports the node dead
//	left NAME INCARNATION         gossip saw it leave
//	answers NAME INCARNATION      the node answers a probe at its gossip address
//	actors NAME INCARNATION       the same at the address of its actors
//	shares NAME INCARNATION HOST ACTORS   as alive, with its actors at another host
//	members                       print the members
//	held                          print the held contenders
//	ask                           print the claimants to probe
//
// Lines that begin with # are comments.
func play(t *testing.T, text string) string {
	t.Helper()
	v := NewView(self)
	var b strings.Builder
	for _, line := range strings.Split(strings.TrimSpace(text), "\n") {
		if strings.HasPrefix(line, "\t") {
			continue // expected output
		}
		fmt.Fprintln(&b, line)
		w := strings.Fields(line)
		if len(w) == 0 || w[0] == "#" {
			continue
		}
		var events []Event
		switch w[0] {
		case "alive":
			v, events = v.Step(Alive{place(w[1], parse(t, w[2]), w[3])})
		case "shares":
			m := place(w[1], parse(t, w[2]), w[3])
			m.Address = w[4] + ":1"
			v, events = v.Step(Alive{m})
		case "actors":
			v, events = v.Step(AnsweredActors{w[1], parse(t, w[2])})
		case "dead":
			v, events = v.Step(Gone{w[1], parse(t, w[2]), Dead})
		case "left":
			v, events = v.Step(Gone{w[1], parse(t, w[2]), Left})
		case "answers":
			v, events = v.Step(Answered{w[1], parse(t, w[2])})
		case "ask":
			fmt.Fprintf(&b, "\t%v\n", v.Claimants())
		case "members":
			fmt.Fprintf(&b, "\t%v\n", v.Members())
		case "held":
			fmt.Fprintf(&b, "\t%v\n", v.Held())
		default:
			t.Fatalf("unknown command %q", line)
		}
		for _, event := range events {
			switch e := event.(type) {
			case Up:
				fmt.Fprintf(&b, "\tup %s at %s\n", e.Member, e.Member.Address)
			case Down:
				fmt.Fprintf(&b, "\tdown %s %s\n", e.Member, e.Reason)
			}
		}
	}
	return b.String()
}

func parse(t *testing.T, s string) uint64 {
	t.Helper()
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func TestScenarios(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("got %d scenarios, %v", len(files), err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if got := play(t, string(text)); got != string(text) {
				t.Errorf("got\n%s\nwant\n%s", got, text)
			}
		})
	}
}

// drawMember draws from few names, incarnations and hosts, so that they clash.
func drawMember(t *rapid.T) Member {
	m := place(rapid.SampledFrom([]string{"a", "b", "c", "self"}).Draw(t, "name"),
		rapid.Uint64Range(1, 6).Draw(t, "incarnation"),
		rapid.SampledFrom([]string{"h1", "h2", "h3", "10.0.0.1"}).Draw(t, "host"))
	if rapid.IntRange(0, 5).Draw(t, "gossip elsewhere") == 0 {
		m.Gossip = rapid.SampledFrom([]string{"h1:2", "h2:2", "h4:2"}).Draw(t, "gossip")
	}
	return m
}

func TestViewKeepsItsRules(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := NewView(self)
		alive := map[memberKey]Member{} // reference model: the incarnations that gossip considers alive
		up := map[memberKey]Member{}    // according to the events
		answered := map[memberKey]bool{}
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			m := drawMember(t)
			var c Change = Alive{m}
			switch rapid.IntRange(0, 4).Draw(t, "what") {
			case 0, 1:
				if key(m) != key(self) {
					alive[key(m)] = m
				}
			case 2:
				c = Gone{m.Name, m.Incarnation, Dead}
				delete(alive, key(m))
			case 3:
				c = Answered{m.Name, m.Incarnation}
			case 4:
				c = AnsweredActors{m.Name, m.Incarnation}
			}
			before := fmt.Sprint(v)
			next, events := v.Step(c)
			if fmt.Sprint(v) != before {
				t.Fatal("the old view changed")
			}
			v = next
			checkEvents(t, up, answered, c, events)
			checkView(t, v, alive, up)
		}
		// Remove incarnations until none clash. All remaining ones must then be Up.
		for k := range alive {
			for _, other := range []memberKey{k} {
				if m, ok := alive[other]; ok && clash(m, self) {
					delete(alive, other)
					v, _ = v.Step(Gone{k.name, k.incarnation, Dead})
				}
			}
		}
		for k, m := range alive {
			for k2, m2 := range alive {
				if k != k2 && clash(m, m2) {
					delete(alive, k2)
					v, _ = v.Step(Gone{k2.name, k2.incarnation, Dead})
				}
			}
		}
		if got := len(v.Members()) - 1; got != len(alive) || len(v.Held()) != 0 {
			t.Fatalf("got %v and held %v, want all of %v", v.Members(), v.Held(), alive)
		}
	})
}

// Some nodes advertise the actor addresses of others. Every node with a correct address becomes a member, in
// any order of reports and probes.
func TestNodesWithCorrectAddressesJoinInAnyOrder(t *testing.T) {
	hosts := []string{"h1", "h2", "h3", "h4"}
	rapid.Check(t, func(t *rapid.T) {
		var all []Member
		for i, host := range hosts {
			m := place(string(rune('a'+i)), rapid.Uint64Range(1, 9).Draw(t, "incarnation"), host)
			m.Address = rapid.SampledFrom(append(hosts[:i:i], host, host, "h9")).Draw(t, "actors") + ":1"
			all = append(all, m)
		}
		honest := func(m Member) bool { return m.Address == place(m.Name, 1, hosts[m.Name[0]-'a']).Address }
		v := NewView(self)
		ask := func() (asked bool) {
			for _, m := range v.Claimants() {
				if honest(m) {
					v, _ = v.Step(AnsweredActors{m.Name, m.Incarnation})
					asked = true
				}
			}
			return asked
		}
		for _, m := range rapid.Permutation(all).Draw(t, "order") {
			v, _ = v.Step(Alive{m})
			if rapid.Bool().Draw(t, "ask") {
				ask()
			}
		}
		for ask() {
		}
		for _, m := range all {
			if honest(m) && !slices.Contains(v.Members(), m) {
				t.Fatalf("%v has a correct address, but is not among the members %v", m, v.Members())
			}
		}
	})
}

// checkEvents validates the events of one change, and applies them to up.
func checkEvents(t *rapid.T, up map[memberKey]Member, answered map[memberKey]bool, c Change, events []Event) {
	switch c.(type) {
	case Answered, AnsweredActors:
		answered[keyOf(c)] = true
	}
	for _, event := range events {
		switch e := event.(type) {
		case Up:
			if _, twice := up[key(e.Member)]; twice {
				t.Fatalf("up twice: %s", e.Member)
			}
			for _, other := range up {
				if clash(other, e.Member) {
					t.Fatalf("%s came up while the clashing member %s is up", e.Member, other)
				}
			}
			up[key(e.Member)] = e.Member
		case Down:
			if up[key(e.Member)] != e.Member {
				t.Fatalf("down, and was not up: %s", e.Member)
			}
			g, gone := c.(Gone)
			if own := gone && key(e.Member) == (memberKey{g.Name, g.Incarnation}); own != (e.Reason == Dead) {
				t.Fatalf("down %s %s after %+v", e.Member, e.Reason, c)
			}
			moved := key(e.Member) == keyOf(c)
			if e.Reason == Replaced && !moved && !slices.ContainsFunc(events, func(other Event) bool {
				u, ok := other.(Up)
				return ok && samePlace(u.Member, e.Member) && answered[key(u.Member)]
			}) {
				t.Fatalf("down %s, replaced by no node of %v that answered", e.Member, events)
			}
			delete(up, key(e.Member))
		}
	}
}

func keyOf(c Change) memberKey {
	switch c := c.(type) {
	case Alive:
		return key(c.Member)
	case Gone:
		return memberKey{c.Name, c.Incarnation}
	case Answered:
		return memberKey{c.Name, c.Incarnation}
	case AnsweredActors:
		return memberKey{c.Name, c.Incarnation}
	}
	return memberKey{}
}

// checkView compares the view with the events so far and with the live incarnations.
func checkView(t *rapid.T, v View, alive, up map[memberKey]Member) {
	members := slices.DeleteFunc(v.Members(), func(m Member) bool { return m == self })
	if len(members) != len(up) {
		t.Fatalf("members are %v, but the events give %v", members, up)
	}
	for _, m := range members {
		if up[key(m)] != m || alive[key(m)] != m {
			t.Fatalf("member %v differs from its Up event or is not alive", m)
		}
	}
	if len(members)+len(v.Held()) != len(alive) {
		t.Fatalf("members %v and held %v, want %v", members, v.Held(), alive)
	}
	for _, held := range v.Held() {
		if len(v.Against(held)) == 0 {
			t.Fatalf("%v is held and clashes with no member", held)
		}
	}
	for _, m := range v.Claimants() {
		if !slices.Contains(v.Held(), m) || len(v.Rivals(m)) == 0 {
			t.Fatalf("%v is a claimant, but is not held or has no rivals: %v", m, v.Rivals(m))
		}
	}
}
