package scripts

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// project is a folder with copies of some real scripts, in which other programs are fakes.
type project struct {
	t   *testing.T
	dir string
}

// newProject copies files of the repository into a new project.
func newProject(t *testing.T, files ...string) project {
	p := project{t, t.TempDir()}
	for _, name := range files {
		text, err := os.ReadFile(filepath.Join("..", name))
		if err != nil {
			t.Fatal(err)
		}
		p.write(name, string(text))
	}
	p.write("calls", "")
	p.write("results", "")
	return p
}

func (p project) write(name, text string) {
	p.t.Helper()
	path := filepath.Join(p.dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o777); err != nil {
		p.t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o777); err != nil {
		p.t.Fatal(err)
	}
}

func (p project) read(name string) string {
	p.t.Helper()
	text, err := os.ReadFile(filepath.Join(p.dir, name))
	if err != nil {
		p.t.Fatal(err)
	}
	return string(text)
}

// fake creates programs that append their command line to the file calls, and then run a script. A fake fails
// if its command line matches the regular expression in $FAILS. A name without a folder is on the PATH.
func (p project) fake(script string, names ...string) {
	for _, name := range names {
		path := name
		if !strings.Contains(name, "/") {
			path = "bin/" + name
		}
		p.write(path, "#!/bin/bash\nline=\""+name+"${*:+ $*}\"\necho \"$line\" >>\"$PROJECT/calls\"\n"+
			"if [[ -n $FAILS && $line =~ $FAILS ]]; then exit 1; fi\n"+script+"\n")
	}
}

// run runs a command line in the project, and returns its output and whether it succeeds.
func (p project) run(fails, command string) (string, bool) {
	c := exec.CommandContext(p.t.Context(), "bash", "-c", command)
	c.Dir = p.dir
	c.Env = append(os.Environ(), "PROJECT="+p.dir, "FAILS="+fails, "PATH="+p.dir+"/bin:"+os.Getenv("PATH"),
		"KVFERRY_TEST_TURN=", "KVFERRY_TEST_ALL=", "PYTEST_ADDOPTS=", "RAPID_SEED=", "AXE_CORE=", "XDG_CACHE_HOME="+p.dir+"/cache", "KVFERRY_TEST_RESULTS="+p.dir+"/results")
	out, err := c.CombinedOutput()
	return string(out), err == nil
}
