// Package embedding tests package node as a host program uses it.
package embedding

import (
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"kvferry/tests/support/extent"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile("../../../" + path)
	check(t, err)
	return string(text)
}

func parse(t *testing.T, source string) *ast.File {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.ParseComments)
	check(t, err)
	return file
}

// statements counts every statement at any depth, including those in headers and function literals.
func statements(file *ast.File) (count int) {
	for n := range ast.Preorder(file) {
		switch n.(type) {
		case *ast.BlockStmt:
		case ast.Stmt:
			count++
		}
	}
	return count
}

// documented returns the first code block of a package comment.
func documented(t *testing.T, path string) string {
	block := regexp.MustCompile(`(?m)^\t.*\n(\n?\t.*\n)*`).FindString(parse(t, read(t, path)).Doc.Text())
	if block == "" {
		t.Fatalf("%s has no code in its package comment", path)
	}
	return block
}

func TestFirstExampleHasAtMost15Statements(t *testing.T) {
	if got := statements(parse(t, "package p; func f() { if err := g(func() { h() }); err != nil { return } }")); got != 4 {
		t.Fatalf("counted %d statements in the sample, want 4", got)
	}
	source := read(t, "node/example_test.go")
	file := parse(t, source)
	if examples := doc.Examples(file); len(file.Decls) != 2 || len(examples) != 1 || examples[0].Name != "" || examples[0].Output == "" {
		t.Error("want only the imports and the package's example, with its output")
	}
	if got := statements(file); got > 15 {
		t.Errorf("got %d statements, want at most 15", got)
	}
	if !strings.Contains(source, "func Example() {\n"+documented(t, "node/doc.go")+"\t// Output:") {
		t.Error("the program in the package comment differs from the example")
	}
}

// The test builds another module from only the code in the package comments. It therefore fails if that
// code needs a helper that the comments do not show.
func TestAnotherModuleCanImportThisOneAsDocumented(t *testing.T) {
	extent.Long(t, "builds two modules")
	root, err := filepath.Abs("../../..")
	check(t, err)
	recipes := regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(read(t, "docs/go.md"), -1)
	if len(recipes) != 2 {
		t.Fatalf("got %d recipes, want replace and workspace", len(recipes))
	}
	for _, recipe := range recipes {
		dir := t.TempDir()
		for name, text := range map[string]string{
			"go.sum":  read(t, "go.sum"), // saves asking the checksum database
			"main.go": `package main; import ("context"; "fmt"; "log"; "kvferry/node"); func main() {` + documented(t, "node/doc.go") + "}",
			"main_test.go": `package main; import ("errors"; "testing"; "time"; "kvferry/node"; "kvferry/node/nodetest");` +
				documented(t, "node/nodetest/nodetest.go") + "func Example() {\nmain()\n// Output: hello <nil>\n}",
		} {
			check(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
		}
		script := "go mod init host\n" + strings.ReplaceAll(recipe[1], "../kvferry", `"$CHECKOUT"`) + "go test -v -vet=off -timeout=2m"
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
		// The tests of dependencies may need modules that are unavailable. With -e, go mod tidy continues anyway.
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "CHECKOUT="+root, "GOFLAGS=-e "+os.Getenv("GOFLAGS"), "GOWORK=")
		if out, err := cmd.CombinedOutput(); err != nil || strings.Count(string(out), "--- PASS") != 2 {
			t.Errorf("%s: %v\n%s", script, err, out)
		}
	}
}

func TestTheFirstTwoScreensOfThePageMoveACache(t *testing.T) {
	const twoScreens = 60 // lines
	top := strings.Join(strings.Split(read(t, "docs/go.md"), "\n")[:twoScreens], "\n")
	program := regexp.MustCompile("(?s)```go\n(package main\n.*?)```").FindStringSubmatch(top)
	if program == nil {
		t.Fatalf("the first %d lines have no whole program", twoScreens)
	}
	path := filepath.Join(t.TempDir(), "main.go")
	check(t, os.WriteFile(path, []byte(program[1]), 0o600))
	out, err := exec.CommandContext(t.Context(), "go", "run", path).CombinedOutput()
	if err != nil || string(out) != "hello\n" {
		t.Errorf("got %v and %q, want hello", err, out)
	}
}

func TestGoDocShowsACompleteProgram(t *testing.T) {
	command := regexp.MustCompile("`(go doc [^`]+)`").FindStringSubmatch(read(t, "docs/go.md"))[1]
	out, err := exec.CommandContext(t.Context(), "sh", "-c", command).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "node.StartPrefill(") {
		t.Errorf("%s: %v\n%s", command, err, out)
	}
}

// Git takes the documented address for a folder, and the other modules come from this machine's cache.
func TestTheReplaceDirectiveCanNameARepository(t *testing.T) {
	extent.Rare(t, "copies the repository")
	extent.Long(t, "fills a cache of modules")
	root, err := filepath.Abs("../../..")
	check(t, err)
	directive := regexp.MustCompile(`replace kvferry => (\S+)\.git COMMIT`).FindStringSubmatch(read(t, "docs/go.md"))
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", `
		export GOPROXY=file://$(go env GOMODCACHE)/cache/download GOMODCACHE=$PWD/modules
		export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=url.$PWD/repository.insteadOf GIT_CONFIG_VALUE_0=https://$ADDRESS
		git init --quiet --bare repository
		in_repository() { git --git-dir="$PWD/repository" --work-tree="$CHECKOUT" -c user.name=test -c user.email=test@example.com "$@"; }
		in_repository add --all
		in_repository commit --quiet --message all
		commit=$(in_repository rev-parse HEAD)
		mkdir host && cd host && go mod init host
		echo 'package main; import _ "kvferry/node"' >main.go
		echo "$DIRECTIVE" | sed "s/COMMIT/$commit/" >>go.mod
		go mod tidy -e
		go list -deps -f '{{.Dir}}' .`)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "CHECKOUT="+root, "DIRECTIVE="+directive[0], "ADDRESS="+directive[1],
		"GONOPROXY="+directive[1]+".git", "GOSUMDB=off", "GOFLAGS=-modcacherw", "GOWORK=off", "GIT_ALLOW_PROTOCOL=file:https")
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), directive[1]+".git@v") {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestThePageShowsOnlyCodeThatRuns(t *testing.T) {
	words := func(code string) string { return strings.Join(strings.Fields(code), " ") }
	examples := regexp.MustCompile("(?s)\\]\\(\\.\\./(\\S+\\.go)\\):\n\n```go\n(.*?)```").FindAllStringSubmatch(read(t, "docs/go.md"), -1)
	if len(examples) != 5 {
		t.Errorf("got %d examples, want a rank, a killed node, memory, shutdown and a supervised restart", len(examples))
	}
	for _, m := range examples {
		if !strings.Contains(words(read(t, m[1])), words(m[2])) {
			t.Errorf("%s lacks this code of the page:\n%s", m[1], m[2])
		}
	}
}
