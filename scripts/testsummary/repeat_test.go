package main

import (
	"cmp"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// sample has a test that does what FAULT says, if it gets the flag and the variable of the first run.
const sample = `package p
import ("flag"; "os"; "testing")
var seed = flag.Int("seed", 0, "")
func TestOther(t *testing.T) { t.Skip("needs root") }
func TestFaultyToo(t *testing.T) {}
func TestFaulty(t *testing.T) {
	t.Run("first", func(t *testing.T) {
		if *seed == 7 && os.Getenv("KVFERRY_SEEDS") == "it's 1" { FAULT }
	})
}`

func TestThePrintedCommandRepeatsOnlyTheFailureOfARealGoTest(t *testing.T) {
	for _, fault := range []string{`t.Error("on purpose")`, `panic("on purpose")`} {
		t.Chdir(t.TempDir())
		err := cmp.Or(os.Mkdir("scripts", 0o777), os.WriteFile("scripts/goflags.sh", nil, 0o666), os.WriteFile("go.mod", []byte("module kvferry\n"), 0o666),
			os.Mkdir("p", 0o777), os.WriteFile("p/a_test.go", []byte(strings.Replace(sample, "FAULT", fault, 1)), 0o666))
		if err != nil {
			t.Fatal(err)
		}
		t.Setenv("KVFERRY_SEEDS", "it's 1")
		args := []string{"-vet=off", "-v", "-run=Other|Faulty", "./...", "-seed=7"}
		results := goTest(args).results()
		got := summary(append(results, repeatGo(results, args, os.Environ())...))
		if !strings.HasSuffix(got, "\n1 passed, 2 failed, 1 skipped\n") || !strings.Contains(got, "skipped kvferry/p TestOther: needs root\n") {
			t.Errorf("%s: got\n%s", fault, got)
		}
		_, commands, _ := strings.Cut(got, "only what has failed:\n")
		commands, _, _ = strings.Cut(commands, "\n\n")
		t.Setenv("KVFERRY_SEEDS", "")
		out, err := exec.Command("bash", "-c", commands).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "on purpose") || strings.Count(string(out), "=== RUN") != 2 {
			t.Errorf("%s: got %v and\n%swant only the failed test and its subtest", commands, err, out)
		}
	}
}

func TestAFailureOutsideTheTestsRepeatsWhatContainsIt(t *testing.T) {
	environment := []string{"HOME=/h", "KVFERRY_TEST_TURN=", "KVFERRY_TEST_ALL=1"}
	inGo := []result{{passed, id{"kvferry/q", "T"}, ""}, {failed, id{"kvferry/p", ofPackage}, ""}, {failed, id{"go test", ofCommand}, ""}}
	var inPython []result
	for _, test := range []string{"python.tests.test_a.test_b[test_c]", "python.tests.test_a", ofCommand} {
		inPython = append(inPython, result{failed, id{pythonSuite, test}, ""})
	}
	var got []string
	for _, r := range slices.Concat(repeatGo(inGo, []string{"-race", "./p", "./q"}, environment), repeatPython(inPython, environment)) {
		got = append(got, r.detail)
	}
	want := []string{
		"(. scripts/goflags.sh; KVFERRY_TEST_ALL=1 go test kvferry/p -race)",
		"(. scripts/goflags.sh; KVFERRY_TEST_ALL=1 go test -race ./p ./q)",
		"KVFERRY_TEST_ALL=1 scripts/python-checks --tests -k 'test_a and test_b'",
		"KVFERRY_TEST_ALL=1 scripts/python-checks --tests -k test_a",
		"KVFERRY_TEST_ALL=1 scripts/python-checks --tests",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
