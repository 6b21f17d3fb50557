package rules

import (
	"fmt"
	"go/ast"
	"go/token"
	"path"
	"slices"
	"strings"
	"testing"
	"time"
)

// comments holds the source comments of constants ("pkg.name") and struct fields
// ("pkg.Type.Field").
type comments map[string][]string

// add appends the texts of groups to the comments of name, as sentences.
func (c comments) add(name string, groups ...*ast.CommentGroup) {
	for _, g := range groups {
		if text := strings.Join(strings.Fields(g.Text()), " "); text != "" {
			c[name] = append(c[name], strings.TrimSuffix(text, ".")+".")
		}
	}
}

// addDeclared adds the comments of one entry in a list of constants or fields, and returns the
// list's latest doc comment. An entry without a doc comment shares the previous one, if that
// mentions the entry.
func (c comments) addDeclared(prefix string, names []*ast.Ident, previous, doc, trailing *ast.CommentGroup) *ast.CommentGroup {
	for _, n := range names {
		if doc == nil && strings.Contains(previous.Text(), n.Name) {
			c.add(prefix+n.Name, previous)
		}
		c.add(prefix+n.Name, doc, trailing)
	}
	if doc == nil {
		return previous
	}
	return doc
}

// addResolved adds the comments with which a Resolve method explains the defaults that it assigns.
func (c comments) addResolved(prefix string, body *ast.BlockStmt, above ast.CommentMap) {
	for _, s := range body.List {
		if assign, ok := s.(*ast.AssignStmt); ok {
			if field, ok := assign.Lhs[0].(*ast.SelectorExpr); ok {
				c.add(prefix+field.Sel.Name, above[s]...)
			}
		}
	}
}

// sourceComments returns the comments of the packages that have time-outs.
func sourceComments(t *testing.T) comments {
	c := comments{}
	eachFile(t, func(file string, parsed *ast.File, set *token.FileSet) {
		if strings.HasSuffix(file, "_test.go") || !slices.Contains(timed, path.Dir(file)) && !slices.Contains(timedFiles, file) {
			return
		}
		pkg := parsed.Name.Name + "."
		ast.Inspect(parsed, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.GenDecl:
				previous := n.Doc
				for _, spec := range n.Specs {
					if v, ok := spec.(*ast.ValueSpec); ok {
						previous = c.addDeclared(pkg, v.Names, previous, v.Doc, v.Comment)
					}
				}
			case *ast.TypeSpec:
				if s, ok := n.Type.(*ast.StructType); ok {
					var previous *ast.CommentGroup
					for _, f := range s.Fields.List {
						previous = c.addDeclared(pkg+n.Name.Name+".", f.Names, previous, f.Doc, f.Comment)
					}
				}
			case *ast.FuncDecl:
				if n.Name.Name == "Resolve" && n.Recv != nil {
					c.addResolved(fmt.Sprintf("%s%v.", pkg, n.Recv.List[0].Type), n.Body, ast.NewCommentMap(set, parsed, parsed.Comments))
				}
				return false
			}
			return true
		})
	})
	return c
}

// Every time-out is finite, and has a comment with its reason.
func TestEveryTimeoutIsFiniteAndHasAReason(t *testing.T) {
	all, c := timeouts(t), sourceComments(t)
	if len(all) < 60 {
		t.Errorf("found %d time-outs in the code, want at least 60", len(all))
	}
	for name, o := range all {
		if o.value <= 0 || o.value > 24*time.Hour {
			t.Errorf("%s is %v, want more than 0 and at most 24h", name, o.value)
		}
		if len(c[name])+len(c[o.constant]) == 0 {
			t.Errorf("%s has no comment: say what it limits, and why it has that value", name)
		}
	}
}
