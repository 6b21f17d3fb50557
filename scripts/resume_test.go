package scripts

import (
	"strings"
	"testing"
)

// asClone makes a project a git repository that ignores what its fakes write.
func (p project) asClone() project {
	p.t.Helper()
	p.write(".gitignore", "/bin\n/cache\n/calls\n/results\n/turns\n/flags\n")
	p.must("git init -q")
	return p
}

// must runs a command line that has to succeed, and returns the calls of fakes that it has made.
func (p project) must(command string) string {
	p.t.Helper()
	p.write("calls", "")
	out, ok := p.run("", command)
	if !ok {
		p.t.Fatalf("%s has failed:\n%s", command, out)
	}
	return p.read("calls")
}

func (p project) lacks(step string) bool {
	out, _ := p.run("", ".ci/run --lacking")
	return strings.Contains(out, ".ci/run --full "+step+"\n")
}

func TestFullResumesWithWhatHasNotPassed(t *testing.T) {
	p := fakeCI(t)().asClone()
	p.run("TestChaos", ".ci/run --full")
	out, ok := p.run("", ".ci/run --lacking 2>/dev/null")
	if ok || out != ".ci/run --full chaos\n" {
		t.Errorf("got success %v and\n%swant only chaos to be lacking", ok, out)
	}
	calls := p.must(".ci/run --full")
	for part, want := range map[string]bool{"TestChaos": true, "apt-get install": true, "scripts/engines vllm\n": true, "softroce": false, "-short": false} {
		if strings.Contains(calls, part) != want {
			t.Errorf("runs %q: want %v in\n%s", part, want, calls)
		}
	}
	calls = p.must(".ci/run --lacking")
	if !strings.Contains(calls, "scripts/engines vllm --lacking\n") || strings.Count(calls, "scripts/engines") != strings.Count(calls, " --lacking\n") {
		t.Errorf("want each table to be asked, and none to run, in\n%s", calls)
	}
	for _, command := range []string{".ci/run", ".ci/run --full lint"} {
		calls = p.must(command)
		if !strings.Contains(calls, "gofmt") {
			t.Errorf("%s leaves out a step that has passed", command)
		}
	}
	_, ok = p.run("^scripts/engines sglang --lacking", ".ci/run --lacking")
	if ok {
		t.Error("a table that cannot be asked counts as passed")
	}
}

func TestAPassCountsOnlyForAWholeStepOnTheSameTree(t *testing.T) {
	create := fakeCI(t)
	const pass = ".ci/run --full alerts; "
	for _, c := range []struct {
		command, step string // step is the script of the step alerts
		counts        bool
	}{
		{command: pass, counts: true},
		{command: pass + "mkdir docs; echo new | tee docs/a.md README.md", counts: true},
		{command: pass + "git add .", counts: true},
		{command: pass + "echo new >scripts/new.go"},
		{command: pass + "echo new >scripts/data.md"},
		{command: pass + "echo >>Makefile"},
		{command: pass + "chmod -x Makefile"},
		{command: pass + "rm Makefile"},
		{command: pass + "scripts/passed forget"},
		{command: pass + "FAILS=alerts " + pass},
		{command: "KVFERRY_SEEDS=1 " + pass},
		{command: "PYTEST_ADDOPTS=-kone " + pass},
		{command: "rm -r .git; " + pass},
		{command: pass + "rm new.go", step: "touch new.go"},
		{command: pass, step: ". scripts/results.sh; record passed a one; skip a other 'needs root'"},
		{command: pass, step: ". scripts/results.sh; record skipped kvferry/p T 'needs root'"},
		{command: pass, step: ". scripts/results.sh; record passed kvferry/p U; record skipped kvferry/p T 'needs a card'", counts: true},
	} {
		p := create().asClone()
		p.fake(c.step, "tests/alerts/run")
		out, _ := p.run("", c.command)
		if p.lacks("alerts") == c.counts {
			t.Errorf("%+v: got the opposite after\n%s", c, out)
		}
	}
}

func TestTestsHaveNotPassedWithoutTheirPackages(t *testing.T) {
	p := fakeCI(t)().asClone()
	for _, fails := range []string{"^npm", "^npm install", ""} { // skipped, failed and installed
		out, _ := p.run(fails, ".ci/run --full test")
		if p.lacks("test") != (fails != "") {
			t.Errorf("where %q fails: got the opposite after\n%s", fails, out)
		}
	}
}

func TestFullSelectsNoTests(t *testing.T) {
	p := fakeCI(t)()
	p.fake("echo 2", "nproc")
	calls := p.must(".ci/run --full test")
	if got := p.read("turns"); got != "turn= rapid= all=1 go test -json -count=1 -p=4 ./...\n" || !strings.Contains(calls, ".xml -q -n 2 --dist loadfile\n") {
		t.Errorf("got %sand the calls\n%s", got, calls)
	}
}
