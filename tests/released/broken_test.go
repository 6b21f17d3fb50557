package released

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"reflect"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// sources maps import paths to type-checked packages.
type sources map[string]*types.Package

func (s sources) Import(path string) (*types.Package, error) {
	if p, ok := s[path]; ok {
		return p, nil
	}
	return importer.Default().Import(path)
}

// checked type-checks packages, each given as "PATH: SOURCE", in their order.
func checked(t *testing.T, packages ...string) (*api, []Name) {
	t.Helper()
	s := sources{}
	a := &api{s, map[string]string{}}
	var names []Name
	for _, p := range packages {
		path, source, _ := strings.Cut(p, ": ")
		set := token.NewFileSet()
		file, err := parser.ParseFile(set, "a.go", "package "+path[strings.LastIndex(path, "/")+1:]+"\n"+source, 0)
		if err != nil {
			t.Fatal(err)
		}
		pkg, err := (&types.Config{Importer: s}).Check(module+path, set, []*ast.File{file}, nil)
		if err != nil {
			t.Fatal(err)
		}
		s[module+path], a.paths[listed(module+path)] = pkg, module+path
		if !strings.HasPrefix(path, "internal/") {
			names = append(names, a.names(pkg)...)
		}
	}
	return a, names
}

func TestIncompatibleGoChangesAreReported(t *testing.T) {
	for _, tc := range []struct{ was, is, want string }{
		{"func F(int) {}", "func G(int) {}", "p: F is gone; it was: func(int)"},
		{"func F(int) {}", "func F(int, string) {}", "p: F has changed\n      from  func(int)\n      to    func(int, string)"},
		{"func F() error { return nil }", "func F() {}", "p: F has changed"},
		{"var V int", "const V = 1", "p: V has changed"},
		{"type T struct{ A, B int }", "type T struct{ A int }", "p: T.B is gone; it was: int"},
		{"type T struct{ A int }", "type T struct{ A int64 }", "p: T.A has changed"},
		{"type T struct{ A int }", "type T struct{ A int; b []int }", "p: T has changed\n      from  struct, comparable\n      to    struct"},
		{"type T struct{ A int `json:\"a\"` }", "type T struct{ A int `json:\"b\"` }", `p: T."a" is gone; it was: key of A`},
		{"type T struct{ A int `json:\"a\"` }", "type T struct{ A int `json:\"a,omitempty\"` }", `p: T."a" has changed`},
		{"type T int", "type T string", "p: T has changed"},
		{"type T int; func (T) M() {}", "type T int", "p: T.M() is gone"},
		{"type T int; func (T) M() {}", "type T int; func (*T) M() {}", "p: T.M() has changed"},
		{"type I interface{ M() }", "type I interface{ M(); N() }", "p: I has changed\n      from  interface to implement, of M\n      to    interface to implement, of M N"},
		{"type I interface{ M() }", "type I interface{ M(); n() }", "p: I has changed"},
		{"type I interface{ M() }", "type I interface{ M() int }", "p: I.M() has changed"},
		{"type A = int", "type A int", "p: A has changed"},
		{"type T[E any] []E", "type T[E comparable] []E", "p: T has changed"},
	} {
		_, was := checked(t, "p: "+tc.was)
		a, is := checked(t, "p: "+tc.is)
		if broken := Broken(was, is, a.today); len(broken) != 1 || !strings.HasPrefix(broken[0], tc.want) {
			t.Errorf("%s\n%s\ngot  %q\nwant %q", tc.was, tc.is, broken, tc.want)
		}
	}
}

func TestGoNamesMayBeAddedAndMoved(t *testing.T) {
	const before = "type T struct{ A int `json:\"a\"` }; func (*T) M(T) []T { return nil }; type L[E any] []E; func F(map[string]*T, L[int], ...T) {}"
	for _, tc := range []struct {
		why      string
		was, now []string
	}{
		{"names are added", []string{"p: type T struct{ A []int }; type I interface{ M(); n() }"}, []string{"p: type T struct{ A []int; B, c int }; type I interface{ M(); N(); n() }; func F() {}"}},
		{"parameters are renamed", []string{"p: func F[E any](a E) (err error) { return nil }"}, []string{"p: func F[T any](b T) error { return nil }"}},
		{"a value receiver replaces a pointer receiver", []string{"p: type T int; func (*T) M() {}"}, []string{"p: type T int; func (T) M() {}"}},
		{"a key loses omitempty", []string{"p: type T struct{ A int `json:\"a,omitempty\"` }"}, []string{"p: type T struct{ A int `json:\"a\"` }"}},
		{
			"types move, and leave aliases", []string{"p: " + before, "q: import \"kvferry/p\"; func G(p.T, p.L[string]) {}; type U = p.T"},
			[]string{
				"internal/e: type T struct{ A int `json:\"a\"` }; func (*T) M(T) []T { return nil }; type L[E any] []E",
				"p: import \"kvferry/internal/e\"; type T = e.T; type L[E any] = e.L[E]; func F(map[string]*T, L[int], ...e.T) {}",
				"q: import \"kvferry/internal/e\"; func G(e.T, e.L[string]) {}; type U = e.T",
			},
		},
		{
			"an internal package moves",
			[]string{"internal/e: type T struct{ A int }", "p: import \"kvferry/internal/e\"; type T = e.T; func F(T) {}"},
			[]string{"internal/group/e: type T struct{ A int }", "p: import \"kvferry/internal/group/e\"; type T = e.T; func F(T) {}"},
		},
		{
			"an alias and its type change places", []string{"p: type T struct{ A int }", "q: import \"kvferry/p\"; type T = p.T; func F(T) {}"},
			[]string{"q: type T struct{ A int }; func F(T) {}", "p: import \"kvferry/q\"; type T = q.T"},
		},
		{
			"fields move to embedded structs", []string{"p: type T struct{ A, B int }"},
			[]string{"p: type Base struct{ A int }; type base struct{ B int }; type T struct{ Base; base }"},
		},
	} {
		_, was := checked(t, tc.was...)
		a, now := checked(t, tc.now...)
		if broken := Broken(was, now, a.today); len(broken) > 0 {
			t.Errorf("%s: %s", tc.why, strings.Join(broken, "\n"))
		}
	}
}

func TestARemovedPackageIsReportedOnce(t *testing.T) {
	_, was := checked(t, "p: func F() {}; func G() {}", "q: func F() {}")
	_, now := checked(t, "q: func F() {}")
	if got := fmt.Sprint(Broken(was, now, nil)); got != "[p is gone, with all of its names]" {
		t.Error(got)
	}
}

// command returns a program with one subcommand. add registers that subcommand's flags.
func command(name string, add func(c *cobra.Command)) []Name {
	root, sub := &cobra.Command{Use: "k"}, &cobra.Command{Use: name}
	add(sub)
	root.AddCommand(sub)
	return Flags(root)
}

func TestIncompatibleFlagChangesAreReported(t *testing.T) {
	was := command("run", func(c *cobra.Command) { c.Flags().IntP("port", "p", 1, "") })
	for _, tc := range []struct {
		now  []Name
		want string
	}{
		{command("run", func(*cobra.Command) {}), "[k run: --port is gone; it was: int, by default 1 k run: -p is gone; it was: --port]"},
		{command("run", func(c *cobra.Command) { c.Flags().IntP("port", "p", 2, "") }), "[k run: --port has changed\n      from  int, by default 1\n      to    int, by default 2]"},
		{command("run", func(c *cobra.Command) { c.Flags().StringP("port", "p", "1", "") }), "[k run: --port has changed\n      from  int, by default 1\n      to    string, by default 1]"},
		{command("start", func(c *cobra.Command) { c.Flags().IntP("port", "p", 1, "") }), "[k run is gone, with all of its names]"},
		{command("run", func(c *cobra.Command) {
			c.Flags().IntP("port", "p", 1, "")
			c.Flags().Int("other", 1, "")
			_ = c.Flags().MarkDeprecated("port", "use --other")
		}), "[]"},
	} {
		if got := fmt.Sprint(Broken(was, tc.now, nil)); got != tc.want {
			t.Errorf("got  %s\nwant %s", got, tc.want)
		}
	}
}

func TestIncompatibleKeyChangesAreReported(t *testing.T) {
	type room struct {
		ID    int    `json:"id"`
		Cause string `json:"cause,omitempty"`
	}
	type without struct {
		Cause string `json:"cause,omitempty"`
	}
	type textual struct {
		ID    string `json:"id"`
		Cause string `json:"cause"`
		New   int    `json:"new"`
	}
	type sometimes struct {
		room
		ID int `json:"id,omitempty"`
	}
	type list[T any] struct {
		Rooms []T `json:"rooms"`
	}
	was := Keys("k -o json", reflect.TypeFor[list[room]]())
	for _, tc := range []struct {
		now  reflect.Type
		want string
	}{
		{reflect.TypeFor[list[without]](), "[k -o json: .rooms[].id is gone; it was: number]"},
		{reflect.TypeFor[list[textual]](), "[k -o json: .rooms[].id has changed\n      from  number\n      to    string]"},
		{reflect.TypeFor[list[sometimes]](), "[k -o json: .rooms[].id has changed\n      from  number\n      to    number, may be absent]"},
		{reflect.TypeFor[list[*room]](), "[]"},
	} {
		if got := fmt.Sprint(Broken(was, Keys("k -o json", tc.now), nil)); got != tc.want {
			t.Errorf("got  %s\nwant %s", got, tc.want)
		}
	}
	if text, err := json.Marshal(list[room]{Rooms: []room{{}}}); string(text) != `{"rooms":[{"id":0}]}` {
		t.Error(string(text), err)
	}
}
