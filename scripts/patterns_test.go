// Package scripts tests the shell scripts that CI runs.
package scripts

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// go test succeeds when a pattern matches nothing, so a renamed test would silently drop out of
// CI. This test checks every alternative of every pattern in the scripts.
func TestEveryPatternAlternativeMatchesATest(t *testing.T) {
	total := 0
	for glob, defaultPackage := range map[string]string{
		"../.ci/*":                      "",
		"../scripts/*":                  "",
		"../tests/processes/softroce/*": "./transport/rdma/verbs", // the guest runs this package's test binary
	} {
		files, _ := filepath.Glob(glob)
		if len(files) == 0 {
			t.Errorf("no file matches %s", glob)
		}
		for _, file := range files {
			if info, err := os.Stat(file); err == nil && info.IsDir() {
				continue
			}
			script, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			if !bytes.HasPrefix(script, []byte("#!")) {
				continue
			}
			checked, err := checkScript(string(script), defaultPackage)
			if total += checked; err != nil {
				t.Errorf("%s: %v", file, err)
			}
		}
	}
	if total == 0 {
		t.Error("the scripts contain no patterns")
	}
}

func TestStalePatternsAreDetected(t *testing.T) {
	for script, want := range map[string]string{
		`go test ./scripts -run 'Test(Every|Stale)Pattern'`:     "",
		`go test ./scripts -run '^$'`:                           "",
		`# go test ./scripts -run TestGone`:                     "",
		`go test ./scripts -run TestGone`:                       `"TestGone"`,
		`go test ./scripts --run=TestGone; true`:                `"TestGone"`,
		"go test ./scripts \\\n -run TestGone":                  `"TestGone"`,
		`go test ./scripts -run 'TestStale|TestGone'`:           `"TestGone"`,
		`go test ./scripts -run "^Test(Every|S(?:tale|[x|y]))"`: `"^TestS[x|y]"`,
		`go test ./kv -run TestStalePatterns`:                   `"TestStalePatterns"`,
		`go test ./scripts -fuzz TestStale`:                     `"TestStale"`,
		`go test ./scripts -skip TestGone`:                      `"TestGone"`,
		`sh -c 'x.test -test.run TestGone' >log`:                `"TestGone"`,
		`run -test.run "${only:-^TestGone}"`:                    `"^TestGone"`,
		`go test ./scripts -run "$pattern"`:                     "cannot be checked",
		`go test ./scripts -run TestStale/subtest`:              "cannot be checked",
	} {
		if _, err := checkScript(script, "./scripts"); (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", script, err, cmp.Or(want, "no error"))
		}
	}
}

var (
	patternFlag  = regexp.MustCompile(`\s--?(?:test\.)?(run|skip|fuzz|bench)[ =]+(?:'([^']*)'|"([^"]*)"|([^\s'";)]+))`)
	packageArg   = regexp.MustCompile(`\s(\./[\w/]+)`)
	shellDefault = regexp.MustCompile(`\$\{\w+:-([^}]*)\}`)

	// unsupported matches shell variables, subtests and repeated groups.
	unsupported = regexp.MustCompile(`\$[\w{(]|/|\)[?*+{]`)

	// exempt lists the pattern that deliberately selects nothing, and the one that fuzz.sh
	// checks while it runs.
	exempt = []string{`^$`, `^$target\$`}
)

// checkScript checks each pattern against the packages on the same command line, or against
// defaultPackage if the line names none. It returns the number of alternatives checked.
func checkScript(script, defaultPackage string) (checked int, failures error) {
	for line := range strings.Lines(strings.ReplaceAll(script, "\\\n", " ")) {
		if line = strings.TrimSpace(line); strings.HasPrefix(line, "#") {
			continue
		}
		for _, m := range patternFlag.FindAllStringSubmatch(line, -1) {
			flag, pattern := m[1], shellDefault.ReplaceAllString(m[2]+m[3]+m[4], "$1")
			if slices.Contains(exempt, pattern) {
				continue
			}
			packages := strings.Fields(cmp.Or(strings.Join(packageArg.FindAllString(line, -1), ""), defaultPackage))
			if len(packages) == 0 || unsupported.MatchString(pattern) {
				return checked, fmt.Errorf("%q cannot be checked: want a package and a literal pattern of top-level tests", line)
			}
			names, err := testNames(flag, packages)
			if err != nil {
				return checked, err
			}
			for _, alternative := range alternatives(pattern) {
				checked++
				if !slices.ContainsFunc(names, regexp.MustCompile(alternative).MatchString) {
					failures = errors.Join(failures, fmt.Errorf("-%s %s: %q matches no test in %v", flag, pattern, alternative, packages))
				}
			}
		}
	}
	return checked, failures
}

// patternToken matches an escape, a character class, a group delimiter or a bar.
var patternToken = regexp.MustCompile(`\\.|\[[^]]*\]|\((?:\?:)?|[)|]`)

// alternatives expands all choices in a pattern: a(b|c)|d gives ab, ac and d.
func alternatives(pattern string) []string {
	var all []string
	var expand func(s string)
	expand = func(s string) {
		var choices []string // of the innermost group
		open, from := 0, 0
		for _, at := range patternToken.FindAllStringIndex(s, -1) {
			switch s[at[0]] {
			case '(':
				choices, open, from = nil, at[0], at[1]
			case '|':
				choices, from = append(choices, s[from:at[0]]), at[1]
			case ')':
				for _, choice := range append(choices, s[from:at[0]]) {
					expand(s[:open] + choice + s[at[1]:])
				}
				return
			}
		}
		all = append(all, s)
	}
	expand("(" + pattern + ")")
	slices.Sort(all)
	return slices.Compact(all)
}

// testNames returns the functions that a flag of go test can select. It honours build constraints.
func testNames(flag string, packages []string) (names []string, err error) {
	selectable := regexp.MustCompile(cmp.Or(map[string]string{"fuzz": "^Fuzz", "bench": "^Benchmark"}[flag], "^(Test|Fuzz|Example)"))
	context := build.Default
	context.CgoEnabled = true // as for the soft-RoCE guest
	for _, path := range packages {
		p, err := context.ImportDir(filepath.Join("..", path), 0)
		if err != nil {
			return nil, err
		}
		for _, name := range slices.Concat(p.TestGoFiles, p.XTestGoFiles) {
			file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, name), nil, 0)
			if err != nil {
				return nil, err
			}
			for _, d := range file.Decls {
				if f, ok := d.(*ast.FuncDecl); ok && f.Recv == nil && f.Name.Name != "TestMain" && selectable.MatchString(f.Name.Name) {
					names = append(names, f.Name.Name)
				}
			}
		}
	}
	return names, nil
}
