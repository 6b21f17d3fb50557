package rules

import (
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"kvferry/actors"
	"kvferry/cluster"
	"kvferry/node"
	"kvferry/pairing"
	"kvferry/transfer"
	"kvferry/transport/rdma/shm"
	"kvferry/transport/rdma/tcp"
	"kvferry/transport/rdma/verbs"
)

// The command that the README names for tests is the one that .ci/run calls.
func TestReadmeNamesTheTestCommand(t *testing.T) {
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	run, err := os.ReadFile("../../.ci/run")
	if err != nil {
		t.Fatal(err)
	}
	named := regexp.MustCompile(`(?m)^(make test) +#`).FindSubmatch(readme)
	if named == nil || !strings.Contains(string(run), "\t"+string(named[1])+"\n") {
		t.Errorf("the README names %q, which .ci/run does not call", named)
	}
}

// Every test and scenario that the documentation names exists.
func TestDocsNameTestsThatExist(t *testing.T) {
	tests, scenarios := map[string]bool{}, map[string]bool{}
	function := regexp.MustCompile(`(?m)^func (Test\w+)\(`)
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && strings.HasPrefix(d.Name(), ".") && len(d.Name()) > 2:
			return filepath.SkipDir
		case strings.HasSuffix(path, ".txt") && strings.Contains(path, "testdata"):
			scenarios[d.Name()] = true
		case strings.HasSuffix(path, "_test.go"):
			src, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			for _, m := range function.FindAllSubmatch(src, -1) {
				tests[string(m[1])] = true
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	pages, err := filepath.Glob("../../docs/*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("%d pages, %v", len(pages), err)
	}
	named := 0
	for _, page := range append(pages, "../../README.md", "../../ARCHITECTURE.md") {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`\bTest[A-Z]\w+`).FindAllString(string(text), -1) {
			if named++; !tests[m] {
				t.Errorf("%s names %s, but no such test exists", page, m)
			}
		}
		for _, m := range regexp.MustCompile("`([\\w-]+\\.txt)`").FindAllStringSubmatch(string(text), -1) {
			if named++; !scenarios[m[1]] {
				t.Errorf("%s names %s, but no such scenario exists", page, m[1])
			}
		}
	}
	if named == 0 {
		t.Error("no name was found")
	}
}

// A figure such as "`Wait` (30 s)" on a page equals the default of a limit with that name.
func TestDocsHaveTheDefaultsOfLimits(t *testing.T) {
	defaults := map[string][]time.Duration{}
	resolved := settings(t)
	for _, of := range []any{transfer.Limits{}, pairing.Limits{}, cluster.Timing{}, actors.EngineLimits{}, tcp.Config{}, shm.Config{}, verbs.Config{}, node.Config{}} {
		fieldsOf(reflect.TypeOf(of), map[reflect.Type]bool{}, func(of reflect.Type, f reflect.StructField) {
			if s, ok := resolved[of.String()]; ok {
				if v := reflect.ValueOf(s).FieldByIndex(f.Index).Interface().(time.Duration); v != 0 {
					defaults[f.Name] = append(defaults[f.Name], v)
				}
			}
		})
	}
	for name, o := range timeouts(t) { // settings whose default is a constant
		if _, field, ok := strings.Cut(name, ".Config."); ok {
			defaults[field] = append(defaults[field], o.value)
		}
	}
	pages, _ := filepath.Glob("../../docs/*.md")
	found := 0
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile("`(\\w+)` \\((\\d+) (ms|s|min)\\)").FindAllStringSubmatch(string(text), -1) {
			found++
			says, err := time.ParseDuration(m[2] + strings.TrimSuffix(m[3], "in"))
			ok := err == nil
			if ok {
				ok = false
				for _, v := range defaults[m[1]] {
					ok = ok || v == says
				}
			}
			if !ok {
				t.Errorf("%s says %s, and the default of %s is %v", page, m[0], m[1], defaults[m[1]])
			}
		}
	}
	if found < 5 {
		t.Errorf("only %d figures were found", found)
	}
}
