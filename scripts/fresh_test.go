package scripts

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

const hide = "../tests/fresh/hide"

func TestEachPackageThatCIInstallsIsHidden(t *testing.T) {
	p := fakeCI(t)()
	p.run("", ".ci/run packages")
	installs := regexp.MustCompile(`(?m)^dpkg -s (.*)`).FindAllStringSubmatch(p.read("calls"), -1)
	if len(installs) == 0 {
		t.Fatal("the step packages installs nothing")
	}
	script := newProject(t, "tests/fresh/hide").read("tests/fresh/hide")
	for _, m := range installs {
		for name := range strings.FieldsSeq(m[1]) {
			if !strings.Contains(script, "["+name+"]=") {
				t.Errorf("want the files of %s in tests/fresh/hide", name)
			}
		}
	}
}

func TestHiddenToolsCannotBeFound(t *testing.T) {
	out, err := exec.Command(hide, "true").CombinedOutput()
	if err != nil {
		t.Skipf("needs root, a mount namespace and overlayfs: %v: %s", err, out)
	}
	const script = `command -v ip nft curl promtool
		cc -print-file-name=libefa.so.1 | grep /
		echo '#include <infiniband/verbs.h>' | cc -E - &>/dev/null && echo verbs.h
		python3 -c 'import ctypes; ctypes.CDLL("libibverbs.so.1")' 2>/dev/null && echo libibverbs
		exit 7`
	c := exec.Command(hide, "bash", "-c", script)
	out, _ = c.CombinedOutput()
	if len(out) > 0 || c.ProcessState.ExitCode() != 7 {
		t.Errorf("got %q and %v, want nothing and the command's status", out, c.ProcessState)
	}
}

func TestTheStepFreshFindsTheUsersOfOptionalTools(t *testing.T) {
	p := fakeCI(t)()
	p.write("tests/fresh/real", newProject(t, "tests/fresh/hide").read("tests/fresh/hide"))
	p.fake(`if [ "$1" = --pattern ]; then exec tests/fresh/real --pattern; fi; exec "$@"`, "tests/fresh/hide")
	p.write("bin/go", p.read("bin/go")+`if [[ $* == "list -e "* ]]; then printf 'kvferry/%s\n' cards plain routes; fi`)
	p.write("cards/a_test.go", `import "kvferry/tests/support/efatest"`+"\nfunc TestA(t *testing.T)\nfunc TestB(t *testing.T)")
	p.write("cards/b_test.go", "func TestC(t *testing.T)")
	p.write("plain/a_test.go", `exec.Command("ipcs")`)
	p.write("routes/a_test.go", `exec.Command("sh", "-c", "ip link")`)
	p.write("python/tests/test_a.py", `run(["nft", "list"])`)
	p.write("python/tests/test_b.py", `run(["true"])`)
	p.write("python/tests/test_c.py", `which("curl")`)
	out, ok := p.run("", ".ci/run fresh")
	if !ok || !regexp.MustCompile(`^turn= .* -short .* \Q-run=^(TestA|TestB)$\E kvferry/cards kvferry/routes\n$`).MatchString(p.read("turns")) ||
		!strings.Contains(p.read("calls"), " --short -k test_a.py or test_c.py\n") || !strings.HasSuffix(out, "\n0 passed, 0 failed, 0 skipped\n") {
		t.Errorf("got success %v and\n%s%s%s", ok, p.read("turns"), p.read("calls"), out)
	}
}

func TestTheStepFreshIsSkippedWithoutNamespaces(t *testing.T) {
	p := fakeCI(t)()
	out, ok := p.run("hide true", ".ci/run fresh")
	if !ok || !strings.Contains(out, "\nskipped fresh hide: it needs root") || strings.Contains(p.read("calls"), "hide scripts/test") {
		t.Errorf("got success %v and\n%s", ok, out)
	}
}
