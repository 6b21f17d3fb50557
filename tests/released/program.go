package released

import (
	"encoding"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Flags returns the visible commands under root, and their flags with type and default. Hidden flags
// are marked Known: -record does not add them, but a flag that is hidden after its release
// is still checked.
func Flags(root *cobra.Command) []Name {
	host, _ := os.Hostname() // on an error, host is empty and no flag's default is recognized as the host name
	var all []Name
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		if c.Hidden {
			return
		}
		all = append(all, Name{In: c.CommandPath(), Name: "command", Is: "itself"})
		for _, alias := range c.Aliases {
			all = append(all, Name{In: c.CommandPath(), Name: alias, Is: "alias"})
		}
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			flag := Name{In: c.CommandPath(), Name: "--" + f.Name, Is: f.Value.Type(), Known: f.Hidden}
			if f.DefValue != "" {
				flag.Is += ", by default " + f.DefValue
			}
			if host != "" && f.DefValue == host {
				flag.Is = f.Value.Type() + ", by default the name of the host"
			}
			all = append(all, flag)
			if f.Shorthand != "" {
				all = append(all, Name{In: c.CommandPath(), Name: "-" + f.Shorthand, Is: "--" + f.Name, Known: f.Hidden})
			}
		})
		for _, sub := range c.Commands() {
			walk(sub)
		}
	}
	walk(root)
	return all
}

// Keys returns the JSON keys of a type as paths, such as .ports[].gid.
func Keys(output string, of reflect.Type) []Name {
	var all []Name
	var walk func(path string, t reflect.Type, seen []reflect.Type)
	walk = func(path string, t reflect.Type, seen []reflect.Type) {
		for t.Kind() == reflect.Pointer {
			t = t.Elem()
		}
		switch t.Kind() {
		case reflect.Slice, reflect.Array:
			walk(path+"[]", t.Elem(), seen)
		case reflect.Map:
			walk(path+".*", t.Elem(), seen)
		case reflect.Struct:
			if slices.Contains(seen, t) {
				return // a recursive type adds no new keys
			}
			embedded := func(f reflect.StructField) bool { return f.Anonymous && f.Tag.Get("json") == "" }
			for f := range t.Fields() { // embedded fields first, so that the struct's own fields override them
				if embedded(f) {
					walk(path, f.Type, append(seen, t))
				}
			}
			for f := range t.Fields() {
				key, options, _ := strings.Cut(f.Tag.Get("json"), ",")
				if !f.IsExported() || embedded(f) || key == "-" {
					continue
				}
				if key == "" {
					key = f.Name
				}
				n := Name{In: output, Name: path + "." + key, Is: kindInJSON(f.Type)}
				if strings.Contains(options, "omit") {
					n.Is += ", may be absent"
				} else {
					n.Also = []string{n.Is + ", may be absent"}
				}
				all = append(all, n)
				walk(path+"."+key, f.Type, append(seen, t))
			}
		}
	}
	walk("", of, nil)
	return all
}

// kindInJSON returns the JSON type that t is encoded as.
func kindInJSON(t reflect.Type) string {
	if t.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return "string"
	}
	switch t.Kind() {
	case reflect.Pointer:
		return kindInJSON(t.Elem())
	case reflect.Bool:
		return "boolean"
	case reflect.String:
		return "string"
	case reflect.Slice, reflect.Array:
		return "list"
	case reflect.Struct, reflect.Map:
		return "object"
	case reflect.Interface:
		return "anything"
	}
	return "number"
}
