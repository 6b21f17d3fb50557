package rules

import (
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"strings"
	"testing"

	"kvferry/tests/support/extent"
)

// isAction reports whether a statement calls, sends, counts or stores, other than to get an error or an ok.
func isAction(s ast.Stmt) bool {
	switch s := s.(type) {
	case *ast.ExprStmt, *ast.IncDecStmt, *ast.SendStmt:
		return true
	case *ast.AssignStmt:
		isVerdict := func(e ast.Expr) bool {
			id, ok := e.(*ast.Ident)
			return ok && (id.Name == "ok" || strings.HasSuffix(strings.ToLower(id.Name), "err"))
		}
		isStore := func(e ast.Expr) bool {
			_, ok := e.(*ast.Ident)
			return !ok
		}
		return slices.ContainsFunc(s.Lhs, isStore) && !slices.ContainsFunc(s.Lhs, isVerdict)
	}
	return false
}

func hiddenActions(in ast.Node) (at []token.Pos) {
	for n := range ast.Preorder(in) {
		var first ast.Stmt
		switch n := n.(type) {
		case *ast.IfStmt:
			first = n.Init
		case *ast.SwitchStmt:
			first = n.Init
		}
		if isAction(first) {
			at = append(at, first.Pos())
		}
	}
	return at
}

// A reader who skips a branch would miss an action in its first clause.
func TestNoConditionHidesAnAction(t *testing.T) {
	extent.Slow(t)
	eachFile(t, func(file string, parsed *ast.File, set *token.FileSet) {
		if strings.HasSuffix(file, "_test.go") || strings.HasPrefix(file, "tests/") || ast.IsGenerated(parsed) {
			return
		}
		for _, at := range hiddenActions(parsed) {
			t.Errorf("%s: give this action a line of its own", set.Position(at))
		}
	})
}

func TestHiddenActionsAreFound(t *testing.T) {
	for statement, want := range map[string]int{
		"if f(); a {}":                    1,
		"if a {} else if b.n++; a {}":     1,
		"switch b.n -= 1; {}":             1,
		"if b[0] = a; a {}":               1,
		"if n := f(); n > 0 {}":           0,
		"if b.n, err = f(); err != nil{}": 0,
	} {
		parsed, err := parser.ParseExpr("func() { " + statement + " }")
		if err != nil {
			t.Fatal(err)
		}
		if got := len(hiddenActions(parsed)); got != want {
			t.Errorf("%s: %d hidden actions, want %d", statement, got, want)
		}
	}
}
