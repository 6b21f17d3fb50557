// Package released guards the interfaces that users depend on: Go and Python names, commands and flags,
// settings, JSON keys, HTTP routes, metrics, alerts, the keys of logs, traces and deployment files, and the
// messages, features and queries of the engine socket and between nodes. Names may be added, but not removed
// or changed incompatibly.
//
// The text files in this directory list the released names, and every public name must be in one of them.
// scripts/record-names adds the new ones, and never changes an existing line.
//
// The tests in this directory import only public packages. A list that needs an internal package is checked
// by a test of that package, which moves with it.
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

	// RequiredBy names the function that cannot be called without this argument. Such an argument cannot be
	// added to a released function.
	RequiredBy string
}

// key identifies a name within a list.
type key struct{ in, name string }

func index(names []Name) map[key]Name {
	all := map[key]Name{}
	for _, n := range names {
		all[key{n.In, n.Name}] = n
	}
	return all
}

// Check compares the current names with a list in this directory. today, if not nil, rewrites a
// recorded signature to use the current names of moved types.
func Check(t testing.TB, list string, now []Name, today func(is string) string) {
	t.Helper()
	if err := check(filepath.Join(Root(t), "tests", "released", list), now, today, *record); err != nil {
		t.Error(err)
	}
}

// check returns an error if a name is broken or is not in the file. With add, it writes the new names to
// the file instead, unless a name is broken.
func check(file string, now []Name, today func(is string) string, add bool) error {
	old, err := read(file)
	if err != nil {
		return err
	}
	if broken := Broken(old, now, today); len(broken) > 0 {
		return fmt.Errorf("released names are gone or changed:\n\n  %s\n\n%s", strings.Join(broken, "\n  "), advice)
	}
	fresh := unrecorded(old, now)
	if len(fresh) == 0 {
		return nil
	}
	if add {
		return write(file, append(old, fresh...))
	}
	var lines strings.Builder
	for _, n := range fresh {
		fmt.Fprintf(&lines, "  %s: %s\n", n.In, n.Name)
	}
	return fmt.Errorf("public names are not recorded in %s:\n\n%s\n%s", filepath.Base(file), &lines, recordAdvice)
}

const recordAdvice = `Users may rely on a recorded name. Make these names private, or add them to the lists with:

  scripts/record-names`

const advice = `A program that follows the last release's manual may use these names, and so may its nodes in a rolling update.
Leave each as it is, and make your change in another way.
If a name was never released, or is meant to break, delete its line from the list in tests/released.
The changelog must then give the upgrade step for a released one.`

// Broken returns one line for each released name that is missing or changed. A missing package or
// command gets a single line.
func Broken(old, now []Name, today func(is string) string) []string {
	places, names := map[string]bool{}, index(now)
	for _, n := range now {
		places[n.In] = true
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
	recorded := index(old)
	for _, n := range unrecorded(old, now) {
		if _, ok := recorded[key{n.In, n.RequiredBy}]; ok {
			broken = append(broken, fmt.Sprintf("%s: %s is new and has no default", n.In, n.Name))
		}
	}
	return broken
}

// unrecorded returns the public names that old lacks, in the order of a list.
func unrecorded(old, now []Name) []Name {
	fresh := index(now)
	for _, o := range old {
		delete(fresh, key{o.In, o.Name})
	}
	maps.DeleteFunc(fresh, func(_ key, n Name) bool { return n.Known })
	return slices.SortedFunc(maps.Values(fresh), compare)
}

func compare(a, b Name) int { return cmp.Or(cmp.Compare(a.In, b.In), cmp.Compare(a.Name, b.Name)) }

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

// write saves a list.
func write(file string, names []Name) error {
	var text strings.Builder
	in := ""
	for _, n := range slices.SortedFunc(slices.Values(names), compare) {
		if n.In != in {
			in = n.In
			fmt.Fprintln(&text, in)
		}
		fmt.Fprintf(&text, "\t%s %s\n", n.Name, n.Is)
	}
	return os.WriteFile(file, []byte(text.String()), 0o666)
}
