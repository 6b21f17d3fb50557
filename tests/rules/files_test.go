package rules

import (
	"go/ast"
	"go/token"
	"slices"
	"strings"
	"testing"
)

// readsKernelFiles lists the sources that read only from /proc and /sys, where the kernel bounds each file.
var readsKernelFiles = []string{
	"internal/hostmem/hostmem.go", "cmd/lab/bench/busy.go",
	"node/socket/peer_process.go", "transport/rdma/shm/endpoint.go", "transport/rdma/verbs/sysfs.go",
}

func TestEveryFileIsReadWithABound(t *testing.T) {
	var found []string
	eachSelector(t, func(file string, s *ast.SelectorExpr, at token.Position) {
		from, ok := s.X.(*ast.Ident)
		if !ok || !slices.Contains([]string{"os.ReadFile", "fs.ReadFile", "tls.LoadX509KeyPair"}, from.Name+"."+s.Sel.Name) ||
			strings.HasSuffix(file, "_test.go") || strings.HasPrefix(file, "tests/") || strings.HasPrefix(file, "scripts/") {
			return
		}
		if found = append(found, file); !slices.Contains(readsKernelFiles, file) {
			t.Errorf("%s: %s.%s reads a file of any size: use smallfile.Read", at, from.Name, s.Sel.Name)
		}
	})
	for _, file := range readsKernelFiles {
		if !slices.Contains(found, file) {
			t.Errorf("%s is listed, but reads no file", file)
		}
	}
}
