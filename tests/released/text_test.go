package released

import (
	"fmt"
	"go/types"
	"path"
	"slices"
	"strings"
)

// text formats a type without parameter names and with aliases resolved. This module's packages appear
// with their relative path.
func text(t types.Type) string {
	switch t := types.Unalias(t).(type) {
	case *types.Basic:
		return t.Name()
	case *types.Pointer:
		return "*" + text(t.Elem())
	case *types.Slice:
		return "[]" + text(t.Elem())
	case *types.Array:
		return fmt.Sprintf("[%d]%s", t.Len(), text(t.Elem()))
	case *types.Map:
		return "map[" + text(t.Key()) + "]" + text(t.Elem())
	case *types.Chan:
		return map[types.ChanDir]string{types.SendRecv: "chan ", types.SendOnly: "chan<- ", types.RecvOnly: "<-chan "}[t.Dir()] + text(t.Elem())
	case *types.TypeParam:
		return fmt.Sprintf("T%d", t.Index())
	case *types.Named:
		return qualified(t.Obj()) + arguments(t.TypeArgs())
	case *types.Signature:
		return "func" + parameters(t.TypeParams()) + signature(t)
	case *types.Struct:
		var fields []string
		for f := range t.Fields() {
			fields = append(fields, f.Name()+" "+text(f.Type()))
		}
		return "struct{" + strings.Join(fields, "; ") + "}"
	case *types.Interface:
		var parts []string
		for e := range t.EmbeddedTypes() {
			if !types.IsInterface(e) {
				parts = append(parts, text(e))
			}
		}
		for m := range t.Methods() {
			parts = append(parts, m.Name()+signature(m.Signature()))
		}
		slices.Sort(parts)
		if len(parts) == 0 {
			return "any"
		}
		return "interface{" + strings.Join(parts, "; ") + "}"
	case *types.Union:
		var terms []string
		for term := range t.Terms() {
			terms = append(terms, map[bool]string{true: "~", false: ""}[term.Tilde()]+text(term.Type()))
		}
		return strings.Join(terms, " | ")
	default:
		panic(fmt.Sprintf("text: unsupported type %T", t))
	}
}

func qualified(o *types.TypeName) string {
	if o.Pkg() == nil {
		return o.Name() // a predeclared type, such as error
	}
	return listed(o.Pkg().Path()) + "." + o.Name()
}

// listed returns the path that the lists use for a package. It omits the folders above an internal package,
// because users cannot import such a package and it may move.
func listed(importPath string) string {
	relative, ours := strings.CutPrefix(importPath, module)
	if ours && slices.Contains(strings.Split(relative, "/"), "internal") {
		return "internal/" + path.Base(relative)
	}
	return relative
}

func arguments(of *types.TypeList) string {
	if of.Len() == 0 {
		return ""
	}
	var all []string
	for t := range of.Types() {
		all = append(all, text(t))
	}
	return "[" + strings.Join(all, ", ") + "]"
}

// parameters formats type parameters by position, because their names do not affect callers.
func parameters(of *types.TypeParamList) string {
	if of.Len() == 0 {
		return ""
	}
	var all []string
	for p := range of.TypeParams() {
		all = append(all, text(p)+" "+text(p.Constraint()))
	}
	return "[" + strings.Join(all, ", ") + "] "
}

func signature(s *types.Signature) string {
	var takes, gives []string
	for p := range s.Params().Variables() {
		takes = append(takes, text(p.Type()))
	}
	if last := len(takes) - 1; s.Variadic() {
		takes[last] = "..." + strings.TrimPrefix(takes[last], "[]")
	}
	for r := range s.Results().Variables() {
		gives = append(gives, text(r.Type()))
	}
	out := "(" + strings.Join(takes, ", ") + ")"
	switch len(gives) {
	case 0:
		return out
	case 1:
		return out + " " + gives[0]
	}
	return out + " (" + strings.Join(gives, ", ") + ")"
}
