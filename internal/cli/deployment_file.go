package cli

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"kvferry/internal/textfile"
	"kvferry/kv"
)

// parseDeployment reads a deployment file, YAML or JSON. The error has all that
// is wrong with it, by line and field.
func parseDeployment(name string, text []byte) (*kv.Deployment, error) {
	text, err := textfile.Decode(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	text = bytes.ReplaceAll(unfenced(text), []byte("\u00a0"), []byte(" ")) // pages have these where people see a space
	if trimmed := bytes.TrimSpace(text); len(trimmed) > 0 && trimmed[0] == '{' && json.Valid(trimmed) {
		// JSON is YAML but for its tabs, which stand only between values.
		text = bytes.ReplaceAll(text, []byte("\t"), []byte(" "))
	} else if text, err = spacesForTabs(text); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	dec := yaml.NewDecoder(bytes.NewReader(text))
	var doc yaml.Node
	if err := dec.Decode(&doc); err != nil {
		if errors.Is(err, io.EOF) {
			return nil, fmt.Errorf("%s: the file is empty", name)
		}
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if err := dec.Decode(new(yaml.Node)); !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("%s: want one document, found another behind it", name)
	}
	r := &fileReader{name: name}
	d := &unfinished{Deployment: kv.Deployment{TP: 1, PP: 1, DP: 1}}
	r.deployment(doc.Content[0], d)
	if more := r.faults - len(r.errs); more > 0 {
		r.errs = append(r.errs, fmt.Errorf("%s: there are %d more faults", name, more))
	}
	if len(r.errs) > 0 {
		return nil, errors.Join(r.errs...)
	}
	if err := d.fill(); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if err := d.engine.count(&d.Deployment, d.dcp, d.split); err != nil {
		return nil, fmt.Errorf("%s: parallel: %w", name, err)
	}
	return sound(name, &d.Deployment)
}

const (
	// maxFaults is how many faults of a text are named. Behind them they only repeat themselves.
	maxFaults = 64

	// maxComponents is the components of a model that kv takes.
	maxComponents = 256
)

// fileReader walks the document. It goes on after an error, to find them all.
type fileReader struct {
	name   string
	errs   []error // the first maxFaults
	faults int     // how many there are, those behind maxFaults too
}

func (r *fileReader) fail(n *yaml.Node, path, format string, a ...any) {
	if r.faults++; r.faults > maxFaults {
		return
	}
	text := fmt.Sprintf(format, a...)
	if path != "" {
		text = path + ": " + text
	}
	r.errs = append(r.errs, fmt.Errorf("%s:%d: %s", r.name, n.Line, text))
}

// field is a field that a mapping may have.
type field struct {
	name     string
	required bool
	read     func(n *yaml.Node, path string)
}

// mapping reads the fields of a mapping: each at most once, none that is unknown,
// all that are required.
func (r *fileReader) mapping(n *yaml.Node, path string, fields []field) {
	n = resolve(n)
	if n.Kind != yaml.MappingNode {
		r.fail(n, path, "want fields (%s)", fieldNames(fields))
		return
	}
	seen := make(map[string]bool)
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, value := n.Content[i], n.Content[i+1]
		at := join(path, key.Value)
		k := slices.IndexFunc(fields, func(f field) bool { return strings.EqualFold(f.name, key.Value) })
		if k < 0 {
			r.fail(key, at, "no such field, want %s", fieldNames(fields))
			continue
		}
		f := &fields[k]
		value = resolve(value)
		switch {
		case seen[f.name]:
			r.fail(key, at, "is there twice")
		case !f.required && value.Kind == yaml.ScalarNode && strings.TrimSpace(value.Value) == "":
			// An empty field is one that is not there.
		default:
			f.read(value, at)
		}
		seen[f.name] = true
	}
	for _, f := range fields {
		if f.required && !seen[f.name] {
			r.fail(n, join(path, f.name), "is missing")
		}
	}
}

func resolve(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

func join(path, name string) string {
	if path == "" {
		return name
	}
	return path + "." + name
}

func fieldNames(fields []field) string {
	names := make([]string, len(fields))
	for i, f := range fields {
		names[i] = f.name
	}
	return strings.Join(names, ", ")
}

// deployment reads the document. Of a model that is known by name it takes what the short form takes.
func (r *fileReader) deployment(n *yaml.Node, d *unfinished) {
	model := valueOf(n, "model")
	known := model != nil && model.Kind == yaml.ScalarNode
	r.mapping(n, "", []field{
		{"model", true, func(n *yaml.Node, path string) {
			if n.Kind == yaml.ScalarNode {
				parsed(r, n, path, &d.Model, knownModel)
				return
			}
			r.mapping(n, path, []field{
				{"id", true, r.text(&d.Model.ID)},
				{"revision", false, r.text(&d.Model.Revision)},
				{"components", true, func(n *yaml.Node, path string) { d.Model.Components = r.components(n, path) }},
			})
		}},
		{"parallel", false, func(n *yaml.Node, path string) {
			r.mapping(n, path, []field{
				{"tp", false, r.count(&d.TP)}, {"pp", false, r.count(&d.PP)}, {"dp", false, r.count(&d.DP)},
				{"cp", false, r.count(&d.CP)}, {"dcp", false, r.count(&d.dcp)},
				{"cp_split", false, func(n *yaml.Node, path string) {
					d.split = true
					parsed(r, n, path, &d.Split, kv.ParseSplit)
				}},
				{"dp_attention", false, r.flag(&d.DPAttention)},
			})
		}},
		{"pp_layers", false, func(n *yaml.Node, path string) {
			if n.Kind == yaml.ScalarNode {
				parsed(r, n, path, &d.PPLayers, parseStages)
				return
			}
			r.sequence(n, path, maxLayer+1, func(n *yaml.Node, path string) {
				var layers int
				r.count(&layers)(n, path)
				d.PPLayers = append(d.PPLayers, layers)
			})
			if n.Kind == yaml.SequenceNode && len(n.Content) == 0 {
				r.fail(n, path, "has 0 entries, want one for each stage")
			}
		}},
		{"page_tokens", !known, number(r, &d.PageTokens)},
		{"layout", false, func(n *yaml.Node, path string) { parsed(r, n, path, &d.Layout, kv.ParseLayout) }},
		{"engine", false, func(n *yaml.Node, path string) { parsed(r, n, path, &d.engine, parseEngine) }},
		{"dtype", false, func(n *yaml.Node, path string) {
			if !known {
				r.fail(n, path, "is for a model that is known by name: say it of each component")
				return
			}
			parsed(r, n, path, &d.dtype, parseCacheType)
		}},
		{"page_align", false, number(r, &d.PageAlign)},
		{"slots", false, number(r, &d.Slots)},
	})
	if !known && d.Layout == "" {
		d.Layout = kv.NHD // a file that describes its cache says so by leaving it out: nothing is assumed
	}
}

func (r *fileReader) components(n *yaml.Node, path string) []kv.Component {
	var out []kv.Component
	names := make(map[string]bool)
	r.sequence(n, path, maxComponents, func(n *yaml.Node, path string) {
		var c kv.Component
		joinLayers(n)
		quoted := quotesHeads(n)
		r.mapping(n, path, []field{
			{"name", true, r.text(&c.Name)},
			{"kind", true, func(n *yaml.Node, path string) { parsed(r, n, path, &c.Kind, kv.ParseKind) }},
			{"layers", true, func(n *yaml.Node, path string) {
				if count, err := parseCount(n.Value); err == nil && n.Tag == "!!str" && quoted {
					r.fail(n, path, "is %q in quotes, as heads are: write 0-%d for %d layers, or %d-%d for layer %d alone", n.Value, count-1, count, count, count, count)
					return
				}
				c.Layers = r.layers(n, path)
			}},
			{"heads", true, r.count(&c.Heads)},
			{"head_bytes", true, number(r, &c.HeadBytes)},
			{"dtype", true, func(n *yaml.Node, path string) { parsed(r, n, path, &c.DType, kv.ParseDType) }},
			{"optional", false, r.flag(&c.Optional)},
			{"row_tokens", false, number(r, &c.RowTokens)},
			{"open_row", false, r.flag(&c.OpenRow)},
			{"window", false, number(r, &c.Window)},
			{"slot_rows", false, number(r, &c.SlotRows)},
			{"tensor", false, r.text(&c.Tensor)},
			{"layout", false, func(n *yaml.Node, path string) { parsed(r, n, path, &c.Layout, kv.ParseLayout) }},
			{"page_align", false, number(r, &c.PageAlign)},
		})
		if c.Name != "" && names[c.Name] {
			r.fail(n, path+".name", "component %q is there twice", c.Name)
		}
		names[c.Name] = true
		out = append(out, c)
	})
	if n.Kind == yaml.SequenceNode && len(n.Content) == 0 {
		r.fail(n, path, "want at least one component")
	}
	return out
}

// quotesHeads reports whether a component has its heads in quotes, as programs write that quote all numbers.
// Layers in quotes are a list of them then, or how many there are.
func quotesHeads(n *yaml.Node) bool {
	heads := valueOf(n, "heads")
	return heads != nil && heads.Tag == "!!str"
}

// valueOf returns the value of a field of a mapping, nil for none.
func valueOf(n *yaml.Node, name string) *yaml.Node {
	n = resolve(n)
	for i := 0; n.Kind == yaml.MappingNode && i+1 < len(n.Content); i += 2 {
		if strings.EqualFold(n.Content[i].Value, name) {
			return resolve(n.Content[i+1])
		}
	}
	return nil
}

// joinLayers puts a list of layers together again that stands without quotes
// within braces: to YAML, {layers: 0-31,40, heads: 8} has a field 40 of no value.
func joinLayers(n *yaml.Node) {
	if n.Kind != yaml.MappingNode {
		return
	}
	var kept []*yaml.Node
	var more []string // of the layers that are the last value kept
	end := func() {
		if len(more) > 0 {
			list := kept[len(kept)-1]
			list.Value, list.Tag = list.Value+","+strings.Join(more, ","), "!!str"
			more = nil
		}
	}
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, value := n.Content[i], n.Content[i+1]
		last := len(kept) - 2
		if last >= 0 && kept[last].Value == "layers" && kept[last+1].Kind == yaml.ScalarNode && value.Tag == "!!null" && value.Value == "" {
			if _, err := parseList(key.Value, maxLayer); err == nil {
				more = append(more, key.Value)
				continue
			}
		}
		end()
		kept = append(kept, key, value)
	}
	end()
	n.Content = kept
}

// sequence reads the items of a list. One of more than limit is refused by its length.
func (r *fileReader) sequence(n *yaml.Node, path string, limit int, read func(n *yaml.Node, path string)) {
	if n.Kind != yaml.SequenceNode {
		r.fail(n, path, "want a list")
		return
	}
	if len(n.Content) > limit {
		r.fail(n, path, "has %d entries, want 1 to %d", len(n.Content), limit)
		return
	}
	for i, item := range n.Content {
		read(resolve(item), fmt.Sprintf("%s[%d]", path, i))
	}
}
