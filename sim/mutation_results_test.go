package sim

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

const (
	resultsFile = "testdata/mutations.md"
	seedsFile   = "testdata/mutation_seeds.txt"
	rewriteHint = "`KVFERRY_MUTATIONS=1 go test ./sim -run TestSimulationFindsMutations -timeout 2h -rewrite` regenerates the tables and seeds"
)

// findings holds the text of testdata/mutations.md, and a seed that finds each mutation. The seeds have their
// own file because they change with every change of the simulator.
type findings struct {
	text  string
	found map[string]finding
}

// readFindings reads resultsFile and seedsFile.
func readFindings(t *testing.T) findings {
	t.Helper()
	text, err := os.ReadFile(resultsFile)
	if err != nil {
		t.Fatal(err)
	}
	seeds, err := os.ReadFile(seedsFile)
	if err != nil {
		t.Fatal(err)
	}
	p := findings{string(text), map[string]finding{}}
	for line := range strings.Lines(string(seeds)) {
		var name string
		var f finding
		if _, err := fmt.Sscan(line, &name, &f.rule, &f.seed); err != nil {
			t.Fatalf("%s: %q: %v", seedsFile, line, err)
		}
		p.found[name] = f
	}
	return p
}

// check compares the tables in resultsFile with the mutations. With -rewrite it writes tables and seeds.
func (p findings) check(t *testing.T) {
	t.Helper()
	if *rewrite {
		p.writeSeeds(t)
	}
	text := p.text
	for _, s := range []struct{ name, table string }{{"alone", p.alone()}, {"together", p.together()}, {"not found", notFound()}} {
		before, rest, ok := strings.Cut(text, "<!-- "+s.name+" -->\n")
		_, after, ok2 := strings.Cut(rest, "<!-- end -->")
		if !ok || !ok2 {
			t.Fatalf("%s has no section %s", resultsFile, s.name)
		}
		text = before + "<!-- " + s.name + " -->\n\n" + s.table + "\n<!-- end -->" + after
	}
	if text == p.text {
		return
	}
	if !*rewrite {
		t.Errorf("%s differs from the mutations in the tests: %s", resultsFile, rewriteHint)
		return
	}
	if err := os.WriteFile(resultsFile, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

func (p findings) writeSeeds(t *testing.T) {
	t.Helper()
	var b strings.Builder
	for _, m := range mutations() {
		if f := p.found[m.name]; f.rule != "" {
			fmt.Fprintln(&b, m.name, f.rule, f.seed)
		}
	}
	if err := os.WriteFile(seedsFile, []byte(b.String()), 0o644); err != nil {
		t.Fatal(err)
	}
}

func (p findings) alone() string {
	var b strings.Builder
	b.WriteString("| mutation | mistake | breaks |\n|---|---|---|\n")
	for _, m := range mutations() {
		if f := p.found[m.name]; m.why == "" {
			fmt.Fprintf(&b, "| %s | %s | %s |\n", m.name, m.rule, f.rule)
		}
	}
	return b.String()
}

func (p findings) together() string {
	var b strings.Builder
	b.WriteString("| mutation | mistake | other safeguard | with | breaks |\n|---|---|---|---|---|\n")
	for _, m := range mutations() {
		if f := p.found[m.name]; m.with != "" {
			fmt.Fprintf(&b, "| %s | %s | %s | %s | %s |\n", m.name, m.rule, m.why, m.with, f.rule)
		}
	}
	return b.String()
}

func notFound() string {
	var b strings.Builder
	b.WriteString("| mutation | mistake | why no seed shows it |\n|---|---|---|\n")
	for _, m := range mutations() {
		if m.why != "" && m.with == "" {
			fmt.Fprintf(&b, "| %s | %s | %s |\n", m.name, m.rule, m.why)
		}
	}
	return b.String()
}
