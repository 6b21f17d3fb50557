package rules

import (
	"go/ast"
	"go/token"
	"path"
	"testing"
)

// A test that looked at -short itself would run whole in a bare go test, and never in CI.
func TestOnlyPackageExtentShortensTests(t *testing.T) {
	eachSelector(t, func(file string, s *ast.SelectorExpr, at token.Position) {
		if of, ok := s.X.(*ast.Ident); ok && of.Name == "testing" && s.Sel.Name == "Short" && path.Dir(file) != "tests/support/extent" {
			t.Errorf("%s: got testing.Short, want a function of tests/support/extent", at)
		}
	})
}
