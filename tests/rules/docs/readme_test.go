package docs

import (
	"context"
	"go/format"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"kvferry/tests/support/extent"
)

// readmeProgram returns the README's only Go block.
func readmeProgram(t *testing.T) string {
	t.Helper()
	blocks := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(read(t, "README.md"), -1)
	if len(blocks) != 1 {
		t.Fatalf("got %d Go blocks, want 1", len(blocks))
	}
	return blocks[0][1]
}

func TestTheProgramOfTheReadmeIsFormatted(t *testing.T) {
	program := readmeProgram(t)
	if formatted, err := format.Source([]byte(program)); err != nil || string(formatted) != program {
		t.Errorf("gofmt changes the program: %v\n%s", err, formatted)
	}
}

func TestTheProgramOfTheReadmePrintsHello(t *testing.T) {
	extent.Slow(t)
	file := filepath.Join(t.TempDir(), "hello.go")
	if err := os.WriteFile(file, []byte(readmeProgram(t)), 0o600); err != nil {
		t.Fatal(err)
	}
	program := strings.TrimSuffix(file, ".go")
	shell(t, root, program, `go build -o "$KVFERRY" "$KVFERRY.go"`)

	ctx, cancel := context.WithTimeout(t.Context(), commandLimit)
	defer cancel()
	if out, err := exec.CommandContext(ctx, program).CombinedOutput(); err != nil || string(out) != "hello\n" {
		t.Errorf("got %q, %v; want hello", out, err)
	}
}
