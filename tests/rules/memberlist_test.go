package rules

import (
	"go/ast"
	"go/token"
	"strings"
	"testing"
)

// memberlist's Members returns pointers to records that gossip keeps writing. The race detector sees that only in rare runs.
func TestGossipReadsNoRecordOfAnotherNodeInMemberlist(t *testing.T) {
	eachSelector(t, func(file string, s *ast.SelectorExpr, at token.Position) {
		list, ok := s.X.(*ast.SelectorExpr)
		if ok && list.Sel.Name == "list" && s.Sel.Name == "Members" && strings.HasPrefix(file, "cluster/") {
			t.Errorf("%s: these records may be written at any time: use liveNodes", at)
		}
	})
}
