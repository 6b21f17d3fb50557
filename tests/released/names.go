// Package released guards the interfaces that users depend on: exported Go names, the program's flags
// and its JSON keys. Names may be added, but not removed or changed incompatibly.
//
// The text files in this directory list the released names. This command adds new names to them, and
// never changes an existing line:
//
//	go test ./tests/released ./internal/cli -record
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

// Name is one released identifier, flag or key.
type Name struct {
	In   string // the package, or the command
	Name string // without spaces
	Is   string // its type or signature

	// Also lists older forms of Is that remain compatible. For example, a struct may become
	// comparable.
	Also []string

	// Known marks a name that -record never adds to the list, such as a field reached through an alias. If
	// the list already has the name, it is checked like any other.
	Known bool
}

// Check compares the current names with a list in this directory. today, if not nil, rewrites a
// recorded signature to use the current names of moved types.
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

const advice = `Users depend on these names. Restore each one next to its replacement:
  - moved type: keep an alias, such as type Pool = engine.Pool
  - replaced function or method: keep it as a wrapper, and name the new one in a "Deprecated:" comment
  - new parameter: add a new function, or a field to a Config
  - new interface method: put it in a new interface, not in one that users implement
  - replaced flag: keep its type and default, and use MarkDeprecated to hide it and name the new flag
  - replaced JSON key: write both the old and the new key
The released names are listed in tests/released.`

// Broken returns one line for each released name that is missing or changed. A missing package or
// command gets a single line.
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

// read parses a list. An unindented line names a package or command. Each tab-indented line below it
// holds a name and its type.
func read(file string) ([]Name, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var names []Name
	in := ""
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, 1<<20) // a large interface is a single long line
	for lines.Scan() {
		line, isName := strings.CutPrefix(lines.Text(), "\t")
		if !isName {
			in = line
			continue
		}
		name, is, ok := strings.Cut(line, " ")
		if !ok || in == "" {
			return nil, fmt.Errorf("%s: %q is not a valid entry", file, line)
		}
		names = append(names, Name{In: in, Name: name, Is: is})
	}
	return names, lines.Err()
}

// write saves the old names together with the new ones.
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
