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

// mutantLimit stops a mutant that loops forever.
const mutantLimit = 5 * time.Minute

// mutantBinary is a program that contains all mutants. An environment variable activates one.
type mutantBinary string

// finding is the seed and the violation that expose a mutant. The rule is empty if none did.
type finding struct {
	seed       uint64
	rule, text string
}

// buildMutants builds a program, or the tests of a package, with all of these mutants in it.
func buildMutants(t *testing.T, all []mutant, how, what string) mutantBinary {
	t.Helper()
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	s := newSchemata(root)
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
	return mutantBinary(binary)
}

// run returns the first failing run of a mutant in a range of seeds.
func (b mutantBinary) run(t *testing.T, m mutant, first, seeds uint64) (f finding) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), mutantLimit)
	defer cancel()
	run := exec.CommandContext(ctx, string(b), fmt.Sprintf("-first=%d", first), fmt.Sprintf("-seeds=%d", seeds), "-bug="+m.bug)
	run.Env = append(os.Environ(), mutantEnv+"="+m.name, "GOGC=1000", fmt.Sprintf("GOMAXPROCS=%d", runtime.GOMAXPROCS(0)))
	out, err := run.Output()
	var exit *exec.ExitError
	switch {
	case ctx.Err() != nil:
		t.Errorf("%s: a run does not end", m.name)
	case errors.As(err, &exit):
		t.Errorf("%s: the program dies: %s", m.name, exit.Stderr)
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

// search returns the first seed on which a mutant breaks a rule, or 0.
func (b mutantBinary) search(t *testing.T, m mutant, rule string) uint64 {
	t.Helper()
	for seed := uint64(0); seed < mutantSeeds; {
		f := b.run(t, m, seed+1, mutantSeeds-seed)
		if f.rule == rule || f.rule == "" {
			return f.seed
		}
		seed = f.seed
	}
	return 0
}
