package rules

import (
	"go/ast"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A process runs on for a moment after SIGSTOP, so a test that only sends the signal fails now and then.
func TestTestsWaitUntilAProcessIsFrozen(t *testing.T) {
	allowed := []string{
		"tests/support/freeze/freeze.go",
		"transport/rdma/shm/child_test.go", // a thread stops itself
		"cmd/lab/agent/twins.go",           // likewise
	}
	eachSelector(t, func(file string, s *ast.SelectorExpr, at token.Position) {
		if s.Sel.Name == "SIGSTOP" && !slices.Contains(allowed, file) {
			t.Errorf("%s: SIGSTOP does not wait: use freeze.Process", at)
		}
	})
	files, err := filepath.Glob("../../python/tests/test_*.py")
	if err != nil || len(files) == 0 {
		t.Fatalf("got %d Python tests: %v", len(files), err)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(text), "SIGSTOP") {
			t.Errorf("%s: SIGSTOP does not wait: use freeze of conftest.py", file)
		}
	}
}
