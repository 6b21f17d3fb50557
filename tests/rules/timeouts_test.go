package rules

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"kvferry/actors"
	"kvferry/cluster"
	"kvferry/node"
	"kvferry/node/remoting"
	"kvferry/pairing"
	"kvferry/transfer"
	"kvferry/transport/rdma/shm"
	"kvferry/transport/rdma/tcp"
	"kvferry/transport/rdma/verbs"
)

// timed lists the packages whose durations apply to a node.
var timed = []string{
	"actors", "actors/decode", "actors/peers", "actors/prefill", "actors/registry", "actors/transport", "cluster", "engine", "engine/ring", "transport/rdma/internal/provider", "node/socket", "kv", "messages", "node",
	"node/web/preflight", "node/internal/relay", "node/web/survey", "node/web", "internal/filewatch",
	"node/remoting", "pairing", "transfer", "transport/rdma", "transport/rdma/memcopy", "transport/rdma/shm", "transport/rdma/tcp", "transport/rdma/verbs",
}

// timedFiles are further files whose duration constants apply to a node.
var timedFiles = []string{"cmd/cli/run.go", "cmd/lab/agent/serve.go"}

// nameless maps each file that may use a time unit outside a constant to the reason.
var nameless = map[string]string{
	"engine/limits.go":                             "defaults in Resolve",
	"engine/stages.go":                             "microseconds on the wire",
	"cluster/config.go":                            "defaults in Resolve",
	"pairing/limits.go":                            "defaults in Resolve",
	"transfer/limits.go":                           "defaults and bounds in Resolve",
	"transfer/wire.go":                             "milliseconds on the wire",
	"transfer/receiver_open.go":                    "milliseconds on the wire",
	"transport/rdma/internal/provider/settings.go": "bounds of settings",
	"transport/rdma/tcp/silence.go":                "milliseconds in the kernel's TCP_INFO",
	"node/web/post.go":                             "seconds on the wire",
	"node/socket/calls.go":                         "milliseconds on the wire",
	"node/internal/relay/relay.go":                 "milliseconds on the wire",
}

// settings returns the configuration structs that have durations, with their defaults if the
// struct has a Resolve method. Otherwise the default of a field X is the constant xDefault.
func settings(t *testing.T) map[string]any {
	rooms, err := transfer.Limits{}.Resolve()
	if err != nil {
		t.Fatal(err)
	}
	timing, err := cluster.Timing{}.Resolve()
	if err != nil {
		t.Fatal(err)
	}
	engine, err := actors.EngineLimits{}.Resolve()
	if err != nil {
		t.Fatal(err)
	}
	return map[string]any{
		"transfer.Limits": rooms, "pairing.Limits": pairing.Limits{}.Resolve(), "cluster.Timing": timing, "engine.Limits": engine,
		"tcp.Config": tcp.Config{}, "shm.Config": shm.Config{}, "verbs.Config": verbs.Config{}, "remoting.Config": remoting.Config{},
		"node.Config": node.Config{},
	}
}

// perCall lists the durations that a caller passes with one call. They have no default of their
// own.
var perCall = []string{"node.SendRequest.Wait", "node.ReceiveRequest.Wait"}

// fieldsOf calls found for each exported duration field of a struct, and of this module's structs
// nested in it.
func fieldsOf(of reflect.Type, seen map[reflect.Type]bool, found func(of reflect.Type, f reflect.StructField)) {
	if of.Kind() == reflect.Pointer || of.Kind() == reflect.Slice {
		of = of.Elem()
	}
	if of.Kind() != reflect.Struct || seen[of] || !strings.HasPrefix(of.PkgPath(), "kvferry/") {
		return
	}
	seen[of] = true
	for i := range of.NumField() {
		f := of.Field(i)
		if f.Type == reflect.TypeFor[time.Duration]() && f.IsExported() {
			found(of, f)
		}
		fieldsOf(f.Type, seen, found)
	}
}

// constantsOf returns a package's duration constants, and the files that use a time unit outside a
// constant.
func constantsOf(t *testing.T, dir string) (constants map[string]time.Duration, outside []string) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join("../..", dir, "*.go"))
	if err != nil || len(files) == 0 {
		t.Fatalf("%s: %d files, %v", dir, len(files), err)
	}
	constants = map[string]time.Duration{}
	set := token.NewFileSet()
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") || strings.HasSuffix(name, ".pb.go") {
			continue
		}
		file, err := parser.ParseFile(set, name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range file.Decls {
			g, ok := d.(*ast.GenDecl)
			if !ok || g.Tok != token.CONST {
				for range unitsIn(d) {
					outside = append(outside, filepath.ToSlash(strings.TrimPrefix(name, "../../")))
				}
				continue
			}
			for _, spec := range g.Specs {
				v := spec.(*ast.ValueSpec)
				for i, e := range v.Values {
					if unitsIn(e) != nil {
						constants[v.Names[i].Name] = valueOf(t, v.Names[i].Name, e)
					}
				}
			}
		}
	}
	return constants, slices.Compact(outside)
}

var units = map[string]time.Duration{
	"Nanosecond": time.Nanosecond, "Microsecond": time.Microsecond, "Millisecond": time.Millisecond,
	"Second": time.Second, "Minute": time.Minute, "Hour": time.Hour,
}

// unitOf returns the time unit that n names, or 0.
func unitOf(n ast.Node) time.Duration {
	s, ok := n.(*ast.SelectorExpr)
	if !ok {
		return 0
	}
	if x, ok := s.X.(*ast.Ident); !ok || x.Name != "time" {
		return 0
	}
	return units[s.Sel.Name]
}

func unitsIn(n ast.Node) (found []ast.Node) {
	ast.Inspect(n, func(n ast.Node) bool {
		if unitOf(n) != 0 {
			found = append(found, n)
		}
		return true
	})
	return found
}

// valueOf evaluates a constant of the form "time.Unit" or "N * time.Unit".
func valueOf(t *testing.T, name string, e ast.Expr) time.Duration {
	t.Helper()
	if u := unitOf(e); u != 0 {
		return u
	}
	if b, ok := e.(*ast.BinaryExpr); ok && b.Op == token.MUL {
		if n, ok := b.X.(*ast.BasicLit); ok {
			if v, err := strconv.Atoi(n.Value); err == nil && unitOf(b.Y) != 0 {
				return time.Duration(v) * unitOf(b.Y)
			}
		}
	}
	t.Fatalf("constant %s: want the form time.Unit or N * time.Unit", name)
	return 0
}

// timeout is one duration of a node.
type timeout struct {
	value    time.Duration
	setting  bool   // a field of a configuration, not a constant
	constant string // the constant that holds a setting's default, if there is one
}

// timeouts returns all durations of a node, by qualified name.
func timeouts(t *testing.T) map[string]timeout {
	all := map[string]timeout{}
	constants := map[string]map[string]time.Duration{} // by package name
	for _, dir := range timed {
		short := filepath.Base(dir)
		found, outside := constantsOf(t, dir)
		constants[short] = found
		for name, v := range found {
			all[short+"."+name] = timeout{value: v}
		}
		for _, file := range outside {
			if nameless[file] == "" {
				t.Errorf("%s has an unnamed duration: make it a constant with a comment that gives its reason", file)
			}
		}
	}
	for _, file := range timedFiles {
		found, _ := constantsOf(t, filepath.Dir(file))
		src, err := os.ReadFile("../../" + file)
		if err != nil {
			t.Fatal(err)
		}
		for name, v := range found {
			if regexp.MustCompile(`(?m)^\s*(const )?` + name + ` = `).Match(src) {
				all[filepath.Base(filepath.Dir(file))+"."+name] = timeout{value: v}
			}
		}
	}
	resolved := settings(t)
	seen := map[reflect.Type]bool{}
	for _, root := range []any{node.Config{}, node.EngineConfig{}, node.SendRequest{}, node.ReceiveRequest{}, tcp.Config{}, shm.Config{}, remoting.Config{}} {
		fieldsOf(reflect.TypeOf(root), seen, func(of reflect.Type, f reflect.StructField) {
			name := of.String() + "." + f.Name
			if slices.Contains(perCall, name) {
				return
			}
			s, ok := resolved[of.String()]
			if !ok {
				t.Errorf("%s has no known default: add its struct to settings", name)
				return
			}
			o := timeout{value: reflect.ValueOf(s).FieldByIndex(f.Index).Interface().(time.Duration), setting: true}
			if o.value == 0 {
				short, _, _ := strings.Cut(of.String(), ".")
				constant := strings.ToLower(f.Name[:1]) + f.Name[1:] + "Default"
				if _, own := constants[short][constant]; !own && strings.Contains(of.PkgPath(), "transport/rdma/") {
					short, constant = "provider", f.Name+"Default" // shared by the providers
				}
				if o.value, ok = constants[short][constant]; !ok {
					t.Errorf("%s has no default: want a constant %s", name, constant)
				}
				o.constant = short + "." + constant
				delete(all, o.constant) // the page lists this value under the setting's name, not the constant's
			}
			all[name] = o
		})
	}
	return all
}

func TestNamedAndUnnamedDurationsAreFound(t *testing.T) {
	dir := filepath.Join("../..", "tests", "rules", "testdata", "times")
	constants, outside := constantsOf(t, strings.TrimPrefix(filepath.ToSlash(dir), "../../"))
	if want := map[string]time.Duration{"patience": 3 * time.Second, "rest": time.Minute}; fmt.Sprint(constants) != fmt.Sprint(want) {
		t.Errorf("constants are %v, want %v", constants, want)
	}
	if len(outside) != 1 {
		t.Errorf("files with an unnamed duration: %v, want one", outside)
	}
}
