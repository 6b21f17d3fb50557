package released

import (
	"cmp"
	"fmt"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/descriptorpb"
)

// recorded returns a new list that holds the public ones of some names.
func recorded(t *testing.T, names []Name) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "list.txt")
	if err := cmp.Or(os.WriteFile(file, nil, 0o666), check(file, names, nil, true)); err != nil {
		t.Fatal(err)
	}
	return file
}

// wantVerdict records was, and checks now against it. want is a part of the error, or "" for none.
func wantVerdict(t *testing.T, change string, was, now []Name, want string) {
	t.Helper()
	if err := check(recorded(t, was), now, nil, false); (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("%s: got %v, want %s", change, err, cmp.Or(want, "no error"))
	}
}

func TestRecordingAddsNamesAndNeverDropsOne(t *testing.T) {
	a, b, hidden := Name{In: "p", Name: "A", Is: "int"}, Name{In: "p", Name: "B", Is: "int"}, Name{In: "p", Name: "C", Is: "int", Known: true}
	file := recorded(t, []Name{a})
	for _, c := range []struct {
		now        []Name
		add        bool
		want, list string
	}{
		{[]Name{a, hidden}, false, "<nil>", "p\n\tA int\n"},
		{[]Name{a, b}, false, "scripts/record-names", "p\n\tA int\n"},
		{[]Name{b}, true, "A is gone", "p\n\tA int\n"},
		{[]Name{{In: "p", Name: "A", Is: "uint"}, b}, true, "A has changed", "p\n\tA int\n"},
		{[]Name{b, hidden, {In: "p", Name: "A", Is: "wider", Also: []string{"int"}}}, true, "<nil>", "p\n\tA int\n\tB int\n"},
		{[]Name{a, b}, false, "<nil>", "p\n\tA int\n\tB int\n"},
	} {
		err := check(file, c.now, nil, c.add)
		if list, _ := os.ReadFile(file); !strings.Contains(fmt.Sprint(err), c.want) || string(list) != c.list {
			t.Errorf("%v, add %v: got %v and %q, want %s and %q", c.now, c.add, err, list, c.want, c.list)
		}
	}
}

func TestNewGoNamesFlagsAndKeysMustBeRecorded(t *testing.T) {
	_, was := checked(t, "p: type T struct{ A int }")
	_, field := checked(t, "p: type T struct{ A, B, c int }")
	wantVerdict(t, "a field", was, field, ":\n\n  p: T.B\n\n")
	_, pkg := checked(t, "p: type T struct{ A int }", "q: func F() {}", "internal/r: func G() {}")
	wantVerdict(t, "a package", was, pkg, ":\n\n  q: F\n\n")
	flag := command("run", func(c *cobra.Command) { c.PersistentFlags().Int("port", 1, "") })
	wantVerdict(t, "a flag", command("run", func(*cobra.Command) {}), flag, ":\n\n  k run: --port\n\n")
	wantVerdict(t, "a key", Keys("k", reflect.TypeFor[struct{ A int }]()), Keys("k", reflect.TypeFor[struct{ A, B int }]()), ":\n\n  k: .B\n\n")
}

// change replaces a part of a sample. want is as for wantVerdict.
type change struct{ old, replacement, want string }

func judge(t *testing.T, sample string, names func(text string) []Name, changes ...change) {
	t.Helper()
	for _, c := range changes {
		if !strings.Contains(sample, c.old) {
			t.Fatalf("the sample lacks %q", c.old)
		}
		wantVerdict(t, c.old+" to "+c.replacement, names(sample), names(strings.ReplaceAll(sample, c.old, c.replacement)), c.want)
	}
}

func TestChangesOfMetricsAreJudged(t *testing.T) {
	const scrape = "# TYPE go_threads gauge\ngo_threads 1\n# TYPE kvferry_a_total counter\nkvferry_a_total{engine=\"e0\",role=\"decode\"} 1\n"
	judge(t, scrape, func(text string) []Name { return Metrics(text, "engine") },
		change{"kvferry_a", "kvferry_b", "kvferry_a_total is gone"},
		change{"counter", "gauge", "metric has changed"},
		change{"engine=", "instance=", "{engine} is gone"},
		change{`"decode"`, `"receiver"`, `{role="decode"} is gone`},
		change{"{", `{rank="0",`, "not recorded"},
		change{"go_threads", "kvferry_threads", "not recorded"},
		change{"go_threads", "go_goroutines", ""},
		change{"e0", "e1", ""})
}

func TestChangesOfMessagesAreJudged(t *testing.T) {
	const file = `name: "a.proto" package: "v1" syntax: "proto3"
		message_type { name: "Open" field { name: "room" number: 1 type: TYPE_UINT64 label: LABEL_OPTIONAL }
			enum_type { name: "Role" value { name: "NONE" number: 0 } value { name: "DECODE" number: 2 } } }`
	names := func(text string) []Name {
		var parsed descriptorpb.FileDescriptorProto
		if err := prototext.Unmarshal([]byte(text), &parsed); err != nil {
			t.Fatal(err)
		}
		described, err := protodesc.NewFile(&parsed, nil)
		if err != nil {
			t.Fatal(err)
		}
		return Messages(described)
	}
	judge(t, file, names,
		change{"Open", "Start", "v1.Open is gone"},
		change{"room", "id", "room is gone"},
		change{"number: 1", "number: 3", "room has changed"},
		change{"UINT64", "STRING", "room has changed"},
		change{"OPTIONAL", "REPEATED", "room has changed"},
		change{"number: 2", "number: 3", "DECODE has changed"},
		change{"enum_type", `field { name: "more" number: 9 type: TYPE_BOOL } enum_type`, "not recorded"},
		change{"a.proto", "b.proto", ""})
}

func TestChangesOfVariablesAndRequestsAreJudged(t *testing.T) {
	const source = "package web\nfunc f() { var body struct{ N uint64 `json:\"bytes\"` }; r.FormValue(\"node\"); os.Getenv(\"KVFERRY_ADDRESS\") }"
	names := func(text string) []Name {
		file, err := parser.ParseFile(token.NewFileSet(), "a.go", text, 0)
		if err != nil {
			t.Fatal(err)
		}
		return append(Source{file}.Variables(), Source{file}.Requests()...)
	}
	judge(t, source, names,
		change{"ADDRESS", "NODE", "KVFERRY_ADDRESS is gone"},
		change{`"node"`, `"name"`, "?node is gone"},
		change{"bytes", "size", ".bytes is gone"},
		change{"uint64", "string", ".bytes has changed"},
		change{"os.", `g("KVFERRY_NEW"); os.`, "not recorded"},
		change{"package web", "package api", ""})
}
