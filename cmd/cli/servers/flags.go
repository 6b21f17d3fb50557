package servers

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// maxCount bounds a size. It is the largest page, and above any number of ranks.
const maxCount = 1 << 16

// kind is the type of a flag's value.
type kind uint8

const (
	word   kind = iota // any text
	dtype              // any text; the engines add types in every release
	count              // a whole number of at least 1
	number             // any number
	toggle             // no value; --no-NAME turns it off
	object             // JSON, whose keys can also be given as --NAME.KEY
	list               // any number of words
)

// flag is a flag of a server that bears on its cache, or a key of such a flag's JSON.
type flag struct {
	names string // separated by spaces; values has it under the first
	kind  kind
}

func (f flag) name() string { return strings.Fields(f.names)[0] }

// values holds what a command sets: flags by their first names, keys of JSON as NAME.KEY, and variables of the
// environment as $NAME. The names of flags and keys have dashes for underscores. "launcher" is the word after which the flags begin.
type values map[string]string

func (v values) on(name string) bool { return v[name] == "1" || strings.EqualFold(v[name], "true") }

// summary returns a flag's value, or "set" if it has only keys; "" if it is missing.
func (v values) summary(name string) string {
	if v[name] == "true" || v[name] == "" && v.under(name, anyKey) != "" {
		return "set"
	}
	return v[name]
}

// count returns a flag of that kind, or 1.
func (v values) count(name string) int {
	n, _ := strconv.Atoi(v[name])
	return max(1, n)
}

// under returns the keys of a flag's JSON that match, with their values.
func (v values) under(name string, match *regexp.Regexp) string {
	var found []string
	for _, key := range slices.Sorted(maps.Keys(v)) {
		if rest, ok := strings.CutPrefix(key, name+"."); ok && match.MatchString(rest) {
			found = append(found, strings.ReplaceAll(rest, "-", "_")+"="+v[key])
		}
	}
	return strings.Join(found, " ")
}

var anyKey = regexp.MustCompile(``)

// set records a flag, unless it does not bear on the cache. after holds the words up to the next flag.
func (e *engine) set(v values, given string, after []string) error {
	given, value, joined := strings.Cut(given, "=")
	if joined {
		after = []string{value}
	}
	name, key, dotted := strings.Cut(strings.ReplaceAll(strings.TrimLeft(given, "-"), "_", "-"), ".")
	f, known := e.find(name)
	negated, _ := e.find(strings.TrimPrefix(name, "no-"))
	switch {
	case name == "config":
		return fmt.Errorf("%s names a file that may have more flags: give those flags instead, as on a command line", given)
	case slices.Contains(strings.Fields(e.foreign), name):
		return fmt.Errorf("%s is not a flag of %s: check --engine", given, e.name)
	case !known && negated.kind == toggle:
		v[negated.name()] = "false"
	case !known:
	case f.kind == toggle && (len(after) == 0 || !joined && !strings.EqualFold(after[0], "false")):
		v[f.name()] = "true"
	case len(after) == 0:
		return fmt.Errorf("%s has no value, want one", given)
	case f.kind == list:
		v[f.name()] = strings.Join(after, " ")
	case f.kind == object && dotted:
		var parsed any = after[0]
		_ = json.Unmarshal([]byte(after[0]), &parsed) // other text is a string
		return e.setKey(v, f.name()+"."+key, parsed)
	case f.kind == object:
		var parsed map[string]any
		if json.Unmarshal([]byte(after[0]), &parsed) != nil {
			return fmt.Errorf("%s is %s, want a JSON object with double quotes around its keys", given, strings.Join(after, " "))
		}
		return e.setKey(v, f.name(), parsed)
	default:
		return f.store(v, given, after[0])
	}
	return nil
}

// setKey records a part of a flag's JSON.
func (e *engine) setKey(v values, name string, value any) (err error) {
	switch value := value.(type) {
	case nil:
		return nil
	case string:
		if value == "true" && strings.HasSuffix(name, ".canonical-kv") { // the plug-in takes only JSON's true
			v[name] = strconv.Quote(value)
			return nil
		}
	case map[string]any:
		if strings.Contains(name, ".") && len(value) == 0 {
			v[name] = "{}"
		}
		for _, key := range slices.Sorted(maps.Keys(value)) {
			err = errors.Join(err, e.setKey(v, name+"."+strings.ReplaceAll(key, "_", "-"), value[key]))
		}
		return err
	case []any:
		for _, item := range value {
			if config, _ := item.(map[string]any); config["kv_connector_module_path"] == ownModule {
				v[name] = fmt.Sprint(value) // for the names of the other entries
				return e.setKey(v, nested, config)
			}
		}
	}
	f, known := e.exact(name)
	if !known {
		f.names = name
	}
	return f.store(v, spelled(name), fmt.Sprint(value))
}

// spelled returns a key of values as a user writes it.
func spelled(name string) string {
	if outer, key, dotted := strings.Cut(name, "."); dotted {
		return strings.ReplaceAll(key, "-", "_") + " of --" + outer
	}
	return strings.TrimPrefix("--"+name, "--$")
}

// store checks and records a value. given names the flag in an error.
func (f flag) store(v values, given, value string) error {
	want := ""
	switch f.kind {
	case count:
		if n, err := strconv.Atoi(value); err != nil || n < 1 || n > maxCount {
			want = fmt.Sprintf("a whole number from 1 to %d", maxCount)
		}
	case number:
		if _, err := strconv.ParseFloat(value, 64); err != nil {
			want = "a number"
		}
	case toggle:
		value = strings.ToLower(value)
		if value != "true" && value != "false" {
			want = "no value"
		}
	}
	if want != "" {
		return fmt.Errorf("%s is %q, want %s", given, value, want)
	}
	v[f.name()] = value
	return nil
}

func (e *engine) exact(name string) (flag, bool) {
	for _, f := range e.flags {
		if slices.Contains(strings.Fields(f.names), name) {
			return f, true
		}
	}
	return flag{}, false
}

// find returns the flag with a name. Like the engines, it also takes the beginning of one flag's name.
func (e *engine) find(name string) (flag, bool) {
	const shortest = 4 // shorter names are the short forms of other flags
	if f, ok := e.exact(name); ok || len(name) < shortest {
		return f, ok
	}
	begins := func(full string) bool { return strings.HasPrefix(full, name) && !strings.Contains(full, ".") }
	found := slices.DeleteFunc(slices.Clone(e.flags), func(f flag) bool { return !slices.ContainsFunc(strings.Fields(f.names), begins) })
	if len(found) != 1 {
		return flag{}, false
	}
	return found[0], true
}
