package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"
)

// mutationLimit stops a mutation that loops forever.
const mutationLimit = 5 * time.Minute

// mutationBinary is a program that contains all mutations. An environment variable activates one.
type mutationBinary string

// finding is the seed and the violation that expose a mutation. The rule is empty if none did.
type finding struct {
	seed       uint64
	rule, text string
}

// buildMutations builds a program, or the tests of a package, with all of these mutations in it.
func buildMutations(t *testing.T, all []mutation, how, what string) mutationBinary {
	t.Helper()
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	s := newMutatedSources(root)
	for _, m := range all {
		if err := s.add(m); err != nil {
			t.Fatal(err)
		}
	}
	overlay := struct{ Replace map[string]string }{map[string]string{}}
	for path, source := range s.files() {
		at := filepath.Join(dir, strings.ReplaceAll(path, "/", "_"))
		if err := os.WriteFile(at, source, 0o600); err != nil {
			t.Fatal(err)
		}
		overlay.Replace[filepath.Join(root, path)] = at
	}
	j, err := json.Marshal(overlay)
	if err != nil {
		t.Fatal(err)
	}
	list, binary := filepath.Join(dir, "overlay.json"), filepath.Join(dir, "mutated")
	if err := os.WriteFile(list, j, 0o600); err != nil {
		t.Fatal(err)
	}
	build := exec.Command("go", append(strings.Fields(how), "-overlay", list, "-o", binary, what)...)
	build.Dir = root
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return mutationBinary(binary)
}

// run returns the first failing run of a mutation in a range of seeds.
func (b mutationBinary) run(t *testing.T, m mutation, first, seeds uint64) (f finding) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), mutationLimit)
	defer cancel()
	run := exec.CommandContext(ctx, string(b), fmt.Sprintf("-first=%d", first), fmt.Sprintf("-seeds=%d", seeds), "-bug="+m.bug)
	run.Env = append(os.Environ(), mutationEnv+"="+m.name, "GOGC=1000", fmt.Sprintf("GOMAXPROCS=%d", runtime.GOMAXPROCS(0)))
	out, err := run.Output()
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil:
		t.Errorf("%s: a run does not end", m.name)
	case errors.As(err, &exit):
		t.Errorf("%s: the program crashed: %s", m.name, exit.Stderr)
	case err != nil:
		t.Error(err)
	case len(out) > 0:
		if _, err := fmt.Sscanf(string(out), "%d %s", &f.seed, &f.rule); err != nil {
			t.Errorf("%s: %v: %s", m.name, err, out)
		}
		f.rule = strings.TrimSuffix(f.rule, ":")
		_, f.text, _ = strings.Cut(strings.TrimSpace(string(out)), ": ")
	}
	return f
}

// search returns the first seed on which a mutation breaks the given rule, or 0.
func (b mutationBinary) search(t *testing.T, m mutation, rule string) uint64 {
	t.Helper()
	for seed := uint64(0); seed < mutationSeeds; {
		f := b.run(t, m, seed+1, mutationSeeds-seed)
		if f.rule == rule || f.rule == "" {
			return f.seed
		}
		seed = f.seed
	}
	return 0
}
