package rules

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// mayImport lists, for each package, the packages of this module that it may import, directly or
// indirectly. "framework" stands for the actor framework and "gossip" for memberlist. Every
// package must be listed.
var mayImport = map[string]string{
	"kv":                      "",
	"transport/rdma":          "internal/base/hostmem transport/rdma/internal/memfd",
	"cluster":                 "gossip internal/base/filewatch",
	"messages":                "kv transport/rdma",
	"pairing":                 "kv transport/rdma messages",
	"transfer":                "kv transport/rdma messages",
	"transport/rdma/mem":      "transport/rdma transport/rdma/internal/provider",
	"transport/rdma/tcp":      "transport/rdma transport/rdma/internal/provider",
	"transport/rdma/memcopy":  "",
	"transport/rdma/shm":      "transport/rdma transport/rdma/internal/provider transport/rdma/memcopy",
	"transport/rdma/verbs":    "transport/rdma transport/rdma/internal/provider transport/rdma/verbs/control",
	"transport/rdma/rdmatest": "transport/rdma",

	"transport/rdma/verbs/control":  "",
	"transport/rdma/internal/memfd": "internal/base/hostmem",

	"sim":                              "kv transport/rdma messages pairing transfer internal/engine cluster gossip",
	"actors":                           "kv transport/rdma messages pairing transfer internal/engine internal/observe internal/observe/status framework",
	"actors/transport":                 "kv transport/rdma messages pairing transfer internal/engine actors framework",
	"actors/peers":                     "kv transport/rdma messages pairing transfer internal/engine actors framework",
	"actors/registry":                  "kv transport/rdma messages pairing transfer internal/engine actors framework",
	"actors/prefill":                   "kv transport/rdma messages pairing transfer internal/engine actors framework",
	"actors/decode":                    "kv transport/rdma messages pairing transfer internal/engine actors framework",
	"internal/engine":                  "kv transport/rdma messages pairing transfer",
	"internal/observe/status":          "",
	"internal/cli/ctl":                 "internal/base/certs internal/base/report internal/observe/status",
	"internal/web/page":                "",
	"internal/observe":                 "kv transport/rdma messages pairing transfer internal/engine internal/observe/status",
	"internal/observe/metrics":         "kv transport/rdma messages pairing transfer internal/engine internal/observe internal/observe/status",
	"internal/observe/tracing":         "kv transport/rdma messages pairing transfer internal/engine internal/observe internal/observe/status",
	"internal/base/hostmem":            "",
	"internal/base/certs":              "internal/base/filewatch",
	"internal/base/filewatch":          "",
	"scripts":                          "",
	"internal/socket":                  "kv transport/rdma messages transfer internal/engine internal/socket/api",
	"internal/socket/api":              "",
	"internal/socket/client":           "kv transport/rdma messages transfer internal/engine internal/socket internal/socket/api",
	"internal/base/textfile":           "",
	"transport/rdma/internal/provider": "transport/rdma",
	"internal/base/numlist":            "",
	"internal/base/report":             "",
	"internal/lab/plot":                "internal/base/report",
	"internal/lab/workload":            "internal/base/textfile",
	"internal/lab/pattern":             "actors transport/rdma",
	"kv/kvfile":                        "kv internal/base/numlist internal/base/textfile",
	"internal/lab/agent":               "*",
	"internal/lab/demo":                "*",
	"internal/lab/clusterbench":        "*",
	"internal/lab/roombench":           "*",
	"tests/nodes/scale":                "*",
	"internal/cli/settings":            "*",
	"internal/cli":                     "*",
	"cmd/kvferry":                      "*",
	"node/remoting":                    "framework internal/base/certs",
	"node":                             "*",
	"cmd/node":                         "*",
	"internal/lab/bench":               "*",

	"node/internal/relay":   "transport/rdma messages framework",
	"node/nodetest":         "*",
	"tests/nodes/embedding": "*",

	"internal/web/survey":    "cluster internal/observe/status",
	"internal/web/preflight": "actors transport/rdma",
	"internal/web":           "actors transport/rdma cluster internal/web/preflight internal/web/survey",

	"examples/serving": "*",

	"tests/nodes/api":        "*",
	"tests":                  "*",
	"tests/rules/docs":       "",
	"tests/support/fabric":   "*",
	"tests/engines":          "*",
	"tests/nodes/failures":   "*",
	"tests/nodes/field":      "*",
	"tests/support/harness":  "*",
	"tests/nodes/load":       "*",
	"tests/processes":        "*",
	"tests/released":         "*",
	"tests/nodes/rooms":      "*",
	"tests/nodes/security":   "*",
	"tests/nodes/seeded":     "*",
	"tests/processes/chaos":  "*",
	"tests/support/browser":  "",
	"tests/support/incident": "*",
	"tests/support/virtual":  "",
	"scripts/testsummary":    "",
}

// standsFor maps the restricted external modules to their names in mayImport.
var standsFor = map[string]string{
	"github.com/asynkron/protoactor-go": "framework",
	"github.com/hashicorp/memberlist":   "gossip",
}

type goPackage struct {
	ImportPath string
	Dir        string
	GoFiles    []string
	Deps       []string
}

// packages returns this module's packages, as reported by go list.
func packages(t *testing.T) []goPackage {
	t.Helper()
	cmd := exec.Command("go", "list", "-json=ImportPath,Dir,GoFiles,Deps", "kvferry/...")
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var all []goPackage
	for d := json.NewDecoder(out); ; {
		var p goPackage
		if err := d.Decode(&p); err == io.EOF {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	return all
}

func TestPackagesImportOnlyLowerLayers(t *testing.T) {
	seen := map[string]bool{}
	for _, p := range packages(t) {
		name := strings.TrimPrefix(p.ImportPath, "kvferry/")
		seen[name] = true
		allowed, ok := mayImport[name]
		if !ok {
			t.Errorf("package %s is not in the architecture: add it to mayImport", name)
			continue
		}
		for _, err := range violations(name, allowed, p.Deps) {
			t.Error(err)
		}
	}
	for name := range mayImport {
		if !seen[name] {
			t.Errorf("package %s of the architecture does not exist", name)
		}
	}
}

// violations returns an error for each forbidden dependency of a package.
func violations(name, allowed string, deps []string) []error {
	if allowed == "*" {
		return nil
	}
	var errs []error
	may := strings.Fields(allowed)
	for _, name := range may { // their dependencies are allowed too
		may = append(may, strings.Fields(mayImport[name])...)
	}
	reported := map[string]bool{}
	for _, dep := range deps {
		what, ours := strings.CutPrefix(dep, "kvferry/")
		if !ours {
			what = ""
			for path, name := range standsFor {
				if dep == path || strings.HasPrefix(dep, path+"/") {
					what = name
				}
			}
		}
		if what == "" || slices.Contains(may, what) || reported[what] {
			continue
		}
		reported[what] = true
		errs = append(errs, fmt.Errorf("%s depends on %s (%s), but may only depend on: %s", name, what, dep, allowed))
	}
	return errs
}

func TestArchitectureTestSeesABadImport(t *testing.T) {
	for _, dep := range []string{"kvferry/actors", "github.com/asynkron/protoactor-go/actor", "kvferry/transport/rdma/mem"} {
		if errs := violations("transfer", mayImport["transfer"], []string{"fmt", "kvferry/kv", dep}); len(errs) != 1 {
			t.Errorf("%s under transfer: %d errors, want 1", dep, len(errs))
		}
	}
}

// ownPrograms lists the packages whose tests start nodes as processes. Those nodes are built
// without the race detector, so it would check only the test code.
var ownPrograms = []string{"tests/processes/chaos", "tests/processes"}

func TestPackagesWithGoroutinesAreRaced(t *testing.T) {
	starts := map[string]bool{} // whether a package's own code starts goroutines
	tested := map[string]bool{} // for each package with tests: whether a test starts goroutines
	eachFile(t, func(file string, parsed *ast.File, _ *token.FileSet) {
		in := path.Dir(file)
		if strings.HasSuffix(file, "_test.go") {
			tested[in] = tested[in] || startsGoroutine(parsed)
		} else {
			starts[in] = starts[in] || startsGoroutine(parsed)
		}
	})
	var want []string
	for _, p := range packages(t) {
		name := strings.TrimPrefix(p.ImportPath, "kvferry/")
		ofTests, hasTests := tested[name]
		uses := func(dep string) bool { return starts[strings.TrimPrefix(dep, "kvferry/")] }
		if hasTests && !slices.Contains(ownPrograms, name) && (ofTests || starts[name] || slices.ContainsFunc(p.Deps, uses)) {
			want = append(want, "./"+name)
		}
	}
	slices.Sort(want)
	text, err := os.ReadFile(racedList)
	if err != nil {
		t.Fatal(err)
	}
	if got := strings.Fields(string(text)); !slices.Equal(got, want) {
		t.Errorf("%s must have these lines:\n%s", racedList, strings.Join(want, "\n"))
	}
}

// startsGoroutine reports whether a file has a go statement, or calls Go or AfterFunc.
func startsGoroutine(file *ast.File) (found bool) {
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			found = true
		case *ast.CallExpr:
			s, ok := n.Fun.(*ast.SelectorExpr)
			found = found || ok && (s.Sel.Name == "Go" || s.Sel.Name == "AfterFunc")
		}
		return !found
	})
	return found
}

// eachSelector visits every selector expression (a.b) in the repository.
func eachSelector(t *testing.T, visit func(file string, s *ast.SelectorExpr, at token.Position)) {
	t.Helper()
	eachFile(t, func(file string, parsed *ast.File, set *token.FileSet) {
		ast.Inspect(parsed, func(n ast.Node) bool {
			if s, ok := n.(*ast.SelectorExpr); ok {
				visit(file, s, set.Position(s.Pos()))
			}
			return true
		})
	})
}

// eachFile parses and visits every Go file. File names are relative to the repository's root.
func eachFile(t *testing.T, visit func(file string, parsed *ast.File, set *token.FileSet)) {
	t.Helper()
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || !strings.HasSuffix(path, ".go") {
			return err
		}
		set := token.NewFileSet()
		parsed, err := parser.ParseFile(set, path, nil, parser.ParseComments)
		if err != nil {
			return err
		}
		visit(strings.TrimPrefix(filepath.ToSlash(path), "../../"), parsed, set)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// topLevel lists the files and folders allowed in the repository's root. It keeps out catch-all
// packages such as common, utils, types or pkg.
var topLevel = []string{
	"ARCHITECTURE.md", "LICENSE", "NOTICE", "README.md", "go.mod", "go.sum", "pyproject.toml",
	"actors", "cluster", "cmd", "docs", "examples", "internal", "kv", "messages", "node", "pairing", "proto", "python", "scripts",
	"sim", "tests", "transfer", "transport",
}

// built matches the build outputs in the root that .gitignore lists.
var built = regexp.MustCompile(`^(kvferry|.*\.(test|prof))$`)

func TestTopLevelHoldsOnlyListedEntries(t *testing.T) {
	entries, err := os.ReadDir("../..")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if name := e.Name(); !strings.HasPrefix(name, ".") && !built.MatchString(name) && !slices.Contains(topLevel, name) {
			t.Errorf("the top level has %s, and may only have %v", name, topLevel)
		}
	}
}
