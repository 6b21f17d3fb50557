package sim

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/tests/support/extent"
)

var rewrite = flag.Bool("rewrite", false, "write the results and seeds of the mutation tests to testdata")

// mutation is a deliberate mistake in the program, which the simulator should find.
type mutation struct {
	name  string
	rule  string // "area: mistake"
	edits []edit
	bug   string // see Bugs

	// The "why" field explains why this mutation alone breaks no rule. If a second safeguard hides the
	// mistake, the "with" field names the mutation that removes that safeguard.
	// An edit that no search finds has no mutation, and is only described in resultsFile.
	with, why string
}

// edit replaces a text that occurs exactly once in a file, inside a function.
type edit struct{ file, old, new string }

// A mutation must be found within mutationSeeds seeds.
const mutationSeeds = 20_000

var passingSeeds = flag.Uint64("few", 1000, "how many seeds a mutation must pass if it is not expected to be found")

func mutations() []mutation {
	return slices.Concat(bugMutations, senderMutations, receiverMutations, linkMutations, directoryMutations, planMutations, namingMutations, engineMutations, idleMutations, ringMutations, outboxMutations, sumMutations, extendedMutations, verdictMutations, silenceMutations, pauseMutations)
}

// together returns the combination of m and the mutation named in m.with.
func (m mutation) together() mutation {
	if m.with == "" {
		return m
	}
	all := mutations()
	o := all[slices.IndexFunc(all, func(o mutation) bool { return o.name == m.with })]
	m.name += "+" + o.name
	m.edits = slices.Concat(m.edits, o.edits)
	m.bug += o.bug
	return m
}

// variants returns each mutation m alone. If m.with is set, the result also includes m.together().
func variants() []mutation {
	var all []mutation
	for _, m := range mutations() {
		all = append(all, m)
		if m.with != "" {
			all = append(all, m.together())
		}
	}
	return all
}

// The simulator finds every mutation, unless its why field explains why not. -rewrite updates the
// results for the subtests that ran.
func TestSimulationFindsMutations(t *testing.T) {
	if os.Getenv("KVFERRY_MUTATIONS") == "" {
		extent.Skip(t, "takes minutes: KVFERRY_MUTATIONS=1")
	}
	binary := buildMutations(t, variants(), "build", "./sim/testdata/mutated")
	results := readFindings(t)
	for _, m := range mutations() {
		t.Run(m.name, func(t *testing.T) {
			if m.why != "" {
				if got := binary.run(t, m, 1, *passingSeeds); got.rule != "" {
					t.Errorf("found alone, on seed %d (%s: %s), although its why field says that it cannot be", got.seed, got.rule, got.text)
				}
			}
			if m.why != "" && m.with == "" {
				results.found[m.name] = finding{}
				return
			}
			began := time.Now()
			got := binary.run(t, m.together(), 1, mutationSeeds)
			t.Logf("%s | %s | %d | %s | %v", m.together().name, got.rule, got.seed, got.text, time.Since(began).Round(100*time.Millisecond))
			if got.rule == "" {
				t.Errorf("not found in %d seeds", mutationSeeds)
			}
			results.found[m.name] = got
		})
	}
	results.check(t)
}

// Each recorded rule is broken by one of its mutations. With KVFERRY_MUTATIONS=1, every mutation must break its own.
// Recorded seeds save the search, which takes half an hour after a change that alters the runs. -rewrite records the new ones.
func TestMutationsBreakTheirRules(t *testing.T) {
	extent.Long(t, "builds the simulator once more")
	binary := buildMutations(t, variants(), "build", "./sim/testdata/mutated")
	results := readFindings(t)
	var outdated []mutation
	broken := map[string]bool{}
	for _, m := range mutations() {
		want := results.found[m.name]
		if want.rule == "" {
			continue
		}
		got := binary.run(t, m.together(), want.seed, 1)
		if got.rule == want.rule {
			broken[want.rule] = true
		} else {
			outdated = append(outdated, m)
		}
	}
	t.Logf("%d seeds are outdated", len(outdated))
	// A low recorded seed suggests a short search.
	slices.SortStableFunc(outdated, func(a, b mutation) int { return cmp.Compare(results.found[a.name].seed, results.found[b.name].seed) })
	for _, m := range outdated {
		want := results.found[m.name]
		if broken[want.rule] && os.Getenv("KVFERRY_MUTATIONS") == "" {
			continue
		}
		seed := binary.search(t, m.together(), want.rule)
		if seed == 0 {
			t.Errorf("%s breaks %s in none of %d seeds, although %s lists that rule: %s", m.together().name, want.rule, mutationSeeds, resultsFile, rewriteHint)
			continue
		}
		t.Logf("%s breaks %s on seed %d", m.together().name, want.rule, seed)
		broken[want.rule] = true
		results.found[m.name] = finding{seed: seed, rule: want.rule}
	}
	results.check(t)
}

// A rule that no mutation breaks may have stopped checking anything. TestMutationsBreakTheirRules confirms what seedsFile records.
func TestEachRuleIsBrokenByAMutation(t *testing.T) {
	rules := documentedRules(t)
	results := readFindings(t)
	broken := map[string]bool{}
	for _, m := range mutations() {
		rule := results.found[m.name].rule
		broken[rule] = true
		if rule != "" && !slices.Contains(rules, rule) {
			t.Errorf("%s breaks %s, which doc.go does not list", m.name, rule)
		}
	}
	for _, rule := range rules {
		if !broken[rule] {
			t.Errorf("%s lists no mutation that breaks %s: add one that breaks it before any other rule", seedsFile, rule)
		}
	}
}

// documentedRules returns the names in the section "Rules" of the package comment.
func documentedRules(t *testing.T) (rules []string) {
	t.Helper()
	doc, err := os.ReadFile("doc.go")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(doc), "// # Rules\n")
	section, _, _ = strings.Cut(section, "// # ")
	for _, item := range regexp.MustCompile(`(?m)^//   - ([^:]+):`).FindAllStringSubmatch(section, -1) {
		rules = append(rules, strings.Split(item[1], ", ")...)
	}
	return rules
}

// Every edit matches the sources exactly once, and the result parses.
func TestMutationsFitTheSources(t *testing.T) {
	names := map[string]bool{}
	var bugs []string
	for _, m := range mutations() {
		if names[m.name] {
			t.Errorf("%s is listed twice", m.name)
		}
		names[m.name] = true
		if len(m.edits) == 0 {
			bugs = append(bugs, m.bug)
		}
		if _, _, ok := strings.Cut(m.rule, ": "); !ok {
			t.Errorf("%s has no area in its rule", m.name)
		}
		if i := slices.IndexFunc(mutations(), func(o mutation) bool { return o.name == m.with }); m.with != "" && (m.why == "" || i < 0 || mutations()[i].why == "") {
			t.Errorf("%s is found with %s: both must exist and have a why field", m.name, m.with)
		}
	}
	if got, want := fmt.Sprint(bugs), fmt.Sprint(Bugs()); got != want {
		t.Errorf("the bugs in the table are %s, want %s", got, want)
	}
	s := newMutatedSources("..")
	for _, m := range variants() {
		if err := s.add(m); err != nil {
			t.Error(err)
		}
	}
}
