package sim

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

var rewrite = flag.Bool("rewrite", false, "write what was found into docs/planted.md")

// mutant is a deliberate mistake in the program, which the simulator should find.
type mutant struct {
	name  string
	rule  string // "area: mistake"
	edits []edit
	bug   string // see Bugs

	// why explains why the mutant alone breaks no rule. If a second safeguard hides it, with names
	// the mutant that removes that safeguard.
	with, why string
}

// edit replaces a text that occurs exactly once in a file, inside a function.
type edit struct{ file, old, new string }

// A mutant must be found within mutantSeeds seeds.
const mutantSeeds = 20_000

var mutantFew = flag.Uint64("few", 1000, "how many seeds a mutant must pass if it is not expected to be found")

func mutants() []mutant {
	return slices.Concat(bugMutants, senderMutants, receiverMutants, linkMutants, directoryMutants, planMutants, namingMutants, engineMutants, idleMutants)
}

// together returns the mutant combined with the one that its with field names.
func (m mutant) together() mutant {
	if m.with == "" {
		return m
	}
	all := mutants()
	o := all[slices.IndexFunc(all, func(o mutant) bool { return o.name == m.with })]
	m.name += "+" + o.name
	m.edits = slices.Concat(m.edits, o.edits)
	m.bug += o.bug
	return m
}

// variants returns all mutants and all their combinations.
func variants() []mutant {
	var all []mutant
	for _, m := range mutants() {
		all = append(all, m)
		if m.with != "" {
			all = append(all, m.together())
		}
	}
	return all
}

// The simulator finds every mutant, unless its why field explains why not. -rewrite updates the
// document for the subtests that ran.
func TestPlantedFaultsAreFound(t *testing.T) {
	if os.Getenv("KVFERRY_PLANTED") == "" {
		t.Skip("takes minutes: KVFERRY_PLANTED=1")
	}
	binary := buildMutants(t, variants(), "build", "./sim/testdata/mutated")
	doc := readFindings(t)
	for _, m := range mutants() {
		t.Run(m.name, func(t *testing.T) {
			if m.why != "" {
				if got := binary.run(t, m, 1, *mutantFew); got.rule != "" {
					t.Errorf("found alone, on seed %d (%s: %s), although the table says why it is not", got.seed, got.rule, got.text)
				}
			}
			if m.why != "" && m.with == "" {
				doc.found[m.name] = finding{}
				return
			}
			began := time.Now()
			got := binary.run(t, m.together(), 1, mutantSeeds)
			t.Logf("%s | %s | %d | %s | %v", m.together().name, got.rule, got.seed, got.text, time.Since(began).Round(100*time.Millisecond))
			if got.rule == "" {
				t.Errorf("not found in %d seeds", mutantSeeds)
			}
			doc.found[m.name] = got
		})
	}
	doc.check(t)
}

// Each mutant breaks the rule that the document names. The test tries the recorded seed first.
func TestPlantedFaultsBreakTheirRules(t *testing.T) {
	if testing.Short() {
		t.Skip("-short: builds the simulator once more")
	}
	binary := buildMutants(t, variants(), "build", "./sim/testdata/mutated")
	doc := readFindings(t)
	doc.check(t)
	var left = make(chan mutant)
	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			for m := range left {
				want, ok := doc.found[m.name]
				if !ok || want.rule == "" {
					continue
				}
				if got := binary.run(t, m.together(), want.seed, 1); got.rule == want.rule {
					continue
				}
				if seed := binary.search(t, m.together(), want.rule); seed == 0 {
					t.Errorf("%s breaks %s in none of %d seeds, and %s says that it does: %s", m.together().name, want.rule, mutantSeeds, mutantDoc, rewriteHint)
				} else {
					t.Logf("%s breaks %s on seed %d, and %s says %d: %s", m.together().name, want.rule, seed, seedsFile, want.seed, rewriteHint)
				}
			}
		})
	}
	for _, m := range mutants() {
		left <- m
	}
	close(left)
	workers.Wait()
}

// Every edit matches the sources exactly once, and the result parses.
func TestMutantsFit(t *testing.T) {
	names := map[string]bool{}
	var bugs []string
	for _, m := range mutants() {
		if names[m.name] {
			t.Errorf("%s is there twice", m.name)
		}
		names[m.name] = true
		if len(m.edits) == 0 {
			bugs = append(bugs, m.bug)
		}
		if _, _, ok := strings.Cut(m.rule, ": "); !ok {
			t.Errorf("%s has no area in its rule", m.name)
		}
		if i := slices.IndexFunc(mutants(), func(o mutant) bool { return o.name == m.with }); m.with != "" && (m.why == "" || i < 0 || mutants()[i].why == "") {
			t.Errorf("%s is found with %s: both have to say why they are not found alone", m.name, m.with)
		}
	}
	if got, want := fmt.Sprint(bugs), fmt.Sprint(Bugs()); got != want {
		t.Errorf("the bugs in the table are %s, want %s", got, want)
	}
	s := newSchemata("..")
	for _, m := range variants() {
		if err := s.add(m); err != nil {
			t.Error(err)
		}
	}
}
