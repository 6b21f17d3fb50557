// Package released holds what users of KVFerry build on: the exported names of its packages,
// the flags of the program and the keys of its JSON. A name may come; it may not vanish, and
// what it is may only change in ways that no user notices.
//
// The lists in this folder say what is released. go test ./tests/released ./internal/cli -record
// adds what is new to them, and never removes or changes a line.
package released

import (
	"bufio"
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var record = flag.Bool("record", false, "add new names to the lists of released names")

// Name is one thing that users can name.
type Name struct {
	In   string // the package, or the command
	Name string // without spaces
	Is   string // its type or signature

	// Also is what an earlier release may have said instead, such as a struct that could
	// not be compared: whoever used that can use this.
	Also []string

	// Known is set on a name that stands in the list in another place, such as a field of an
	// alias's type. It counts, and is not recorded.
	Known bool
}

// Check compares what there is with the list of that name in this folder. today writes what a
// name was with the names that its parts have now; nil: they have no others.
func Check(t testing.TB, list string, now []Name, today func(is string) string) {
	t.Helper()
	file, err := find(list)
	if err != nil {
		t.Fatal(err)
	}
	old, err := read(file)
	if err != nil {
		t.Fatal(err)
	}
	broken := Broken(old, now, today)
	if len(broken) > 0 {
		t.Errorf("%d released name%s gone or changed:\n\n  %s\n\n%s", len(broken), map[bool]string{true: " is", false: "s are"}[len(broken) == 1],
			strings.Join(broken, "\n  "), advice)
	}
	if *record {
		if err := write(file, old, now); err != nil {
			t.Fatal(err)
		}
	}
}

const advice = `Somebody's code or script uses them. Bring each back beside what replaces it:
  - a type that has moved stays as an alias:     type Pool = engine.Pool
  - a function or method stays, and calls the new one; "Deprecated:" in its comment names that
  - a new parameter comes in a new function, or as a field of a Config
  - a new method comes on an interface of its own, not on one that users implement
  - a flag stays, with its type and default; MarkDeprecated hides it and names the new one
  - a key of JSON stays, beside the new one
tests/released has the lists.`

// Broken returns what was released and is gone or has changed, a line for each. It says a
// command or package that is gone as a whole once.
func Broken(old, now []Name, today func(is string) string) []string {
	type key struct{ in, name string }
	places, names := map[string]bool{}, map[key]Name{}
	for _, n := range now {
		places[n.In], names[key{n.In, n.Name}] = true, n
	}
	var broken []string
	gone := map[string]bool{}
	for _, o := range old {
		n, ok := names[key{o.In, o.Name}]
		was := o.Is
		if today != nil {
			was = today(was)
		}
		switch {
		case !places[o.In] && !gone[o.In]:
			gone[o.In] = true
			broken = append(broken, o.In+" is gone, with all of its names")
		case !places[o.In]:
		case !ok:
			broken = append(broken, fmt.Sprintf("%s: %s is gone; it was: %s", o.In, o.Name, o.Is))
		case n.Is != was && !slices.Contains(n.Also, was):
			broken = append(broken, fmt.Sprintf("%s: %s has changed\n      from  %s\n      to    %s", o.In, o.Name, o.Is, n.Is))
		}
	}
	return broken
}

// find returns the path of a list, from wherever in the module a test runs.
func find(list string) (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return filepath.Join(dir, "tests", "released", list), nil
		}
	}
	return "", fmt.Errorf("no go.mod above the working directory")
}

// read reads a list: a line for each package or command, and below it its names, each after
// a tab and before what it is.
func read(file string) ([]Name, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var names []Name
	in := ""
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, 1<<20) // a wide interface is one line
	for lines.Scan() {
		line, isName := strings.CutPrefix(lines.Text(), "\t")
		if !isName {
			in = line
			continue
		}
		name, is, ok := strings.Cut(line, " ")
		if !ok || in == "" {
			return nil, fmt.Errorf("%s: %q is no name of a list", file, line)
		}
		names = append(names, Name{In: in, Name: name, Is: is})
	}
	return names, lines.Err()
}

// write writes a list with the names that are new in now.
func write(file string, old, now []Name) error {
	type key struct{ in, name string }
	all := map[key]Name{}
	for _, n := range now {
		if !n.Known {
			all[key{n.In, n.Name}] = n
		}
	}
	for _, o := range old {
		all[key{o.In, o.Name}] = o
	}
	sorted := slices.SortedFunc(maps.Values(all), func(a, b Name) int {
		return cmp.Or(cmp.Compare(a.In, b.In), cmp.Compare(a.Name, b.Name))
	})
	var text strings.Builder
	in := ""
	for _, n := range sorted {
		if n.In != in {
			in = n.In
			fmt.Fprintln(&text, in)
		}
		fmt.Fprintf(&text, "\t%s %s\n", n.Name, n.Is)
	}
	return os.WriteFile(file, []byte(text.String()), 0o666)
}
