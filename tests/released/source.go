package released

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// Root returns the module's folder, from wherever in the module a test runs.
func Root(t testing.TB) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}
	}
	t.Fatal("no go.mod above the working directory")
	return ""
}

// Source holds parsed Go files. It finds the names that no type or table lists, in whichever file they stand.
type Source []*ast.File

// notProduct lists the folders whose code does not run in a node or in the program.
var notProduct = []string{"examples", "python", "scripts", "testdata", "tests"}

// Product parses the module's Go files, without tests and examples.
func Product(t testing.TB) (s Source) {
	t.Helper()
	root := Root(t)
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || path == root:
			return err
		case d.IsDir() && (d.Name()[0] == '.' || slices.Contains(notProduct, d.Name())):
			return filepath.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		s = append(s, file)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// nodes returns the syntax nodes of one type.
func nodes[N ast.Node](s Source) (all []N) {
	for _, file := range s {
		for n := range ast.Preorder(file) {
			if n, ok := n.(N); ok {
				all = append(all, n)
			}
		}
	}
	return all
}

// literal returns the value of a string literal, or "" for any other expression.
func literal(e ast.Expr) string {
	l, ok := e.(*ast.BasicLit)
	if !ok || l == nil || l.Kind != token.STRING {
		return ""
	}
	text, _ := strconv.Unquote(l.Value) // the parser has checked it
	return text
}

// Strings returns the distinct string literals that match a pattern as a whole.
func (s Source) Strings(pattern string) (all []string) {
	whole := regexp.MustCompile("^(?:" + pattern + ")$")
	for _, l := range nodes[*ast.BasicLit](s) {
		if text := literal(l); whole.MatchString(text) {
			all = append(all, text)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Constants returns the values of a package's string constants of one type.
func (s Source) Constants(pkg, typeName string) (all []string) {
	for _, v := range nodes[*ast.ValueSpec](s.of(pkg)) {
		if v.Type != nil && types.ExprString(v.Type) == typeName && len(v.Values) == 1 {
			all = append(all, literal(v.Values[0]))
		}
	}
	return all
}

// of returns the files of the packages with a name.
func (s Source) of(pkg string) Source {
	return slices.DeleteFunc(slices.Clone(s), func(f *ast.File) bool { return f.Name.Name != pkg })
}

// Variables returns the KVFERRY_ variables that the code spells out.
func (s Source) Variables() (all []Name) {
	for _, name := range s.Strings(`KVFERRY_[A-Z0-9_]+`) {
		all = append(all, Name{In: "variables of commands", Name: name, Is: "variable"})
	}
	return all
}

// Requests returns what HTTP handlers read: the parameters that they pass to FormValue, and the JSON keys of
// the structs that they declare as "var body".
func (s Source) Requests() (all []Name) {
	for _, call := range nodes[*ast.CallExpr](s) {
		if method, ok := call.Fun.(*ast.SelectorExpr); ok && method.Sel.Name == "FormValue" {
			all = append(all, Name{In: "requests", Name: "?" + literal(call.Args[0]), Is: "parameter"})
		}
	}
	for _, v := range nodes[*ast.ValueSpec](s) {
		body, ok := v.Type.(*ast.StructType)
		if !ok || v.Names[0].Name != "body" {
			continue
		}
		for _, f := range body.Fields.List {
			key, _, _ := strings.Cut(reflect.StructTag(literal(f.Tag)).Get("json"), ",")
			all = append(all, Name{In: "requests", Name: "." + key, Is: types.ExprString(f.Type)})
		}
	}
	return all
}
