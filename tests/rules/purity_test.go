package rules

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// pure lists the packages that have no side effects, and get time and randomness as arguments.
var pure = []string{"internal/modelname", "internal/servername", "internal/turns", "engine/checksum", "engine/packing", "engine/sums", "messages/codes", "engine", "actors/observe/status", "pairing/paths", "engine/ring", "kv", "messages", "pairing", "transfer"}

// impure maps each import that is forbidden in a pure package to the reason.
var impure = map[string]string{
	"sync":                   "a pure package has one caller",
	"sync/atomic":            "a pure package has one caller",
	"os":                     "it would depend on more than its arguments",
	"net":                    "it has side effects",
	"net/http":               "it has side effects",
	"math/rand":              "randomness must be an argument",
	"math/rand/v2":           "randomness must be an argument",
	"crypto/rand":            "randomness must be an argument",
	"log":                    "it has side effects",
	"log/slog":               "it has side effects",
	"context":                "a pure package never waits",
	"go.uber.org/zap":        "it has side effects",
	"github.com/google/uuid": "randomness must be an argument",
}

func TestPurePackagesArePure(t *testing.T) {
	for _, name := range pure {
		files, err := filepath.Glob(filepath.Join("../..", name, "*.go"))
		if err != nil || len(files) == 0 {
			t.Fatalf("%s: %d files, %v", name, len(files), err)
		}
		for _, file := range files {
			if strings.HasSuffix(file, "_test.go") || strings.HasSuffix(file, ".pb.go") {
				continue
			}
			src, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			for _, err := range impurities(file, string(src)) {
				t.Error(err)
			}
		}
	}
}

// impurities returns an error for each clock read, go statement and forbidden import in a file.
func impurities(file, src string) []error {
	set := token.NewFileSet()
	parsed, err := parser.ParseFile(set, file, src, 0)
	if err != nil {
		return []error{err}
	}
	var errs []error
	for _, i := range parsed.Imports {
		if why, bad := impure[strings.Trim(i.Path.Value, `"`)]; bad {
			errs = append(errs, fmt.Errorf("%s imports %s: %s", set.Position(i.Pos()), i.Path.Value, why))
		}
	}
	ast.Inspect(parsed, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			errs = append(errs, fmt.Errorf("%s starts a goroutine in a pure package", set.Position(n.Pos())))
		case *ast.SelectorExpr:
			if isClock(n) {
				errs = append(errs, fmt.Errorf("%s reads time.%s: the time must be an argument", set.Position(n.Pos()), n.Sel.Name))
			}
		}
		return true
	})
	return errs
}

func isClock(n *ast.SelectorExpr) bool {
	pkg, ok := n.X.(*ast.Ident)
	return ok && pkg.Name == "time" &&
		slices.Contains([]string{"Now", "Since", "Until", "After", "AfterFunc", "Sleep", "Tick", "NewTimer", "NewTicker"}, n.Sel.Name)
}

func TestPurityCheckDetectsViolations(t *testing.T) {
	for _, src := range []string{
		"package p\nimport \"time\"\nvar _ = time.Now()",
		"package p\nimport \"time\"\nfunc f() { time.Sleep(1) }",
		"package p\nimport \"sync\"\nvar _ sync.Mutex",
		"package p\nfunc f() { go f() }",
		"package p\nimport \"math/rand/v2\"\nvar _ = rand.Int()",
	} {
		if errs := impurities("impure.go", src); len(errs) != 1 {
			t.Errorf("%q: %d errors, want 1: %v", src, len(errs), errs)
		}
	}
	if errs := impurities("fine.go", "package p\nimport \"time\"\nfunc f(now time.Time) time.Time { return now.Add(time.Second) }"); len(errs) > 0 {
		t.Errorf("a pure file: %v", errs)
	}
}

// mayReadClock lists the paths that may read the system clock. All other code gets the time as an
// argument or from a Clock.
var mayReadClock = []string{
	"cmd/", "examples/", "cluster/", "transport/", "node/", "tests/", "actors/env.go",
	"internal/certs/", "internal/filewatch/", "internal/mtu/", "actors/observe/",
}

func TestOnlyTheEdgesReadTheClock(t *testing.T) {
	eachSelector(t, func(file string, s *ast.SelectorExpr, at token.Position) {
		if isClock(s) && !strings.HasSuffix(file, "_test.go") &&
			!slices.ContainsFunc(mayReadClock, func(edge string) bool { return strings.HasPrefix(file, edge) }) {
			t.Errorf("%s reads time.%s: only %v may", at, s.Sel.Name, mayReadClock)
		}
	})
}

// racedList is the file that lists the packages that .ci/run tests with the race detector. The
// detector takes five times the CPU time, and finds nothing in a package without goroutines.
const racedList = "../../.ci/raced"
