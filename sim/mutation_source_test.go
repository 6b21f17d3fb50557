package sim

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// mutationEnv is the environment variable that names the active mutation.
const mutationEnv = "KVFERRY_ACTIVE_MUTATION"

// mutatedSources holds sources that contain all mutations. Each changed function gets a mutated copy, and
// calls that copy if its mutation is active.
type mutatedSources struct {
	root    string
	sources map[string]*mutated // by path below root
}

type mutated struct {
	text    string
	pkg     string
	at      map[string][]string // by function: the calls of its copies
	more    []string            // the mutations' functions
	entries map[string]int      // by function: where its body begins
}

func newMutatedSources(root string) *mutatedSources {
	return &mutatedSources{root: root, sources: map[string]*mutated{}}
}

// add adds a mutation. It returns an error if the edits do not fit the sources.
func (s *mutatedSources) add(m mutation) error {
	changed := map[string]string{}
	for _, e := range m.edits {
		f, err := s.source(e.file)
		if err != nil {
			return err
		}
		text, ok := changed[e.file]
		if !ok {
			text = f.text
		}
		if n := strings.Count(text, e.old); n != 1 {
			return fmt.Errorf("mutation %s: %s has this %d times, want once: update the mutation:\n%s", m.name, e.file, n, e.old)
		}
		changed[e.file] = strings.Replace(text, e.old, e.new, 1)
	}
	for _, file := range slices.Sorted(maps.Keys(changed)) {
		if err := s.sources[file].mutate(m.name, file, changed[file]); err != nil {
			return fmt.Errorf("mutation %s: %w", m.name, err)
		}
	}
	return nil
}

func (s *mutatedSources) source(file string) (*mutated, error) {
	if f := s.sources[file]; f != nil {
		return f, nil
	}
	b, err := os.ReadFile(filepath.Join(s.root, file))
	if err != nil {
		return nil, err
	}
	f := &mutated{text: string(b), at: map[string][]string{}, entries: map[string]int{}}
	s.sources[file] = f
	return f, nil
}

// function is a function declaration with its source text.
type function struct {
	decl             *ast.FuncDecl
	head, name, tail string // the text before the name, the name, and the rest
	body             int    // offset in the file
}

// functions returns the functions of a file by receiver and name, and the text between them.
func functions(file, text string) (fs map[string]function, around, pkg string, err error) {
	set := token.NewFileSet()
	f, err := parser.ParseFile(set, file, text, parser.SkipObjectResolution)
	if err != nil {
		return nil, "", "", err
	}
	fs = map[string]function{}
	last := 0
	offset := func(p token.Pos) int { return set.Position(p).Offset }
	for _, d := range f.Decls {
		d, ok := d.(*ast.FuncDecl)
		if !ok || d.Body == nil {
			continue
		}
		from, to, name := offset(d.Pos()), offset(d.End()), offset(d.Name.Pos())
		if d.Doc != nil {
			from = offset(d.Type.Func)
		}
		key := text[from:name] + d.Name.Name
		fs[key] = function{d, text[from:name], d.Name.Name, text[name+len(d.Name.Name) : to], offset(d.Body.Lbrace) + 1}
		around += text[last:from]
		last = to
	}
	return fs, around + text[last:], f.Name.Name, nil
}

// mutate adds a copy of each function that the mutation changes. text is the file's source after the edits.
func (f *mutated) mutate(mutation, file, text string) error {
	was, around, pkg, err := functions(file, f.text)
	if err != nil {
		return err
	}
	is, now, _, err := functions(file, text)
	if err != nil {
		return err
	}
	if around != now {
		return fmt.Errorf("%s is changed outside of functions", file)
	}
	f.pkg = pkg
	for _, key := range slices.Sorted(maps.Keys(is)) {
		old, new := was[key], is[key]
		if old.tail == new.tail {
			continue
		}
		name := new.name + "Mutated_" + strings.NewReplacer("-", "_", "+", "__").Replace(mutation)
		call, err := callOf(new.decl, name)
		if err != nil {
			return err
		}
		f.entries[key] = old.body
		f.at[key] = append(f.at[key], fmt.Sprintf("if activeMutation == %q { %s }\n", mutation, call))
		f.more = append(f.more, new.head+name+new.tail)
	}
	return nil
}

// callOf returns a statement that passes d's arguments on to the named function.
func callOf(d *ast.FuncDecl, name string) (string, error) {
	var args []string
	for _, p := range d.Type.Params.List {
		for _, n := range p.Names {
			if n.Name == "_" {
				return "", fmt.Errorf("%s has an argument without a name", d.Name.Name)
			}
			arg := n.Name
			if _, variadic := p.Type.(*ast.Ellipsis); variadic {
				arg += "..."
			}
			args = append(args, arg)
		}
	}
	if d.Recv != nil {
		name = d.Recv.List[0].Names[0].Name + "." + name
	}
	call := name + "(" + strings.Join(args, ", ") + ")"
	if d.Type.Results != nil {
		return "return " + call, nil
	}
	return call + "; return", nil
}

// files returns the mutated sources by their path below root.
func (s *mutatedSources) files() map[string][]byte {
	out := map[string][]byte{}
	for file, f := range s.sources {
		text := f.text
		keys := slices.SortedFunc(maps.Keys(f.entries), func(a, b string) int { return f.entries[b] - f.entries[a] })
		for _, key := range keys {
			at := f.entries[key]
			text = text[:at] + "\n" + strings.Join(f.at[key], "") + text[at:]
		}
		out[file] = []byte(text + "\n" + strings.Join(f.more, "\n\n") + "\n")
		out[path.Join(path.Dir(file), "mutated.go")] = fmt.Appendf(nil, "package %s\n\nimport \"os\"\n\nvar activeMutation = os.Getenv(%q)\n", f.pkg, mutationEnv)
	}
	return out
}
