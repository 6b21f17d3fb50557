package servers

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"reflect"
	"slices"
	"strings"

	"kvferry/internal/modelname"
	"kvferry/kv"
	"kvferry/kv/kvfile"
)

// checkpoint is what is known of a server's model.
type checkpoint struct {
	name    string   // as the user has given it
	model   kv.Model // without components if its cache is unknown
	builtIn bool
	outline traits // of a model in outlines, or none
	onHub   bool   // the name is one on the hub, and no path
	config  config // nil if none was found
	unknown string // why its cache is
}

// lookUp reads a checkpoint's files. Only if it has none here, or is named as on the hub, may its name select a built-in model.
// Where the two disagree, the files count.
func (files configs) lookUp(name, revision string) (c checkpoint, err error) {
	file := findConfig(name, revision)
	c.name, c.onHub = name, hubName(name) && file != path.Join(name, "config.json")
	if file == "" || c.onHub || strings.Contains(name, "models--") {
		c.model, c.builtIn = lookUpBuiltIn(name)
	}
	if file == "" {
		if !c.builtIn {
			c.model.ID, c.outline = baseName(name), outlineOf(name, nil)
			c.unknown = cmp.Or(only(c.isOutlined(), onlyOutlined), notFound)
		}
		return c, nil
	}
	c.config, err = files.once(file)
	if err != nil {
		return c, err
	}
	components, whyMore := c.config.components()
	read := kv.Model{ID: baseName(name), Components: components}
	if c.builtIn && (whyMore != nil || sameCache(c.model, read)) {
		return c, nil
	}
	c.outline = outlineOf(name, c.config)
	if c.isOutlined() {
		c.model, c.builtIn, c.unknown = read, false, fmt.Sprintf("%s was read, but only the sizes of its attention are known", file)
		return c, nil
	}
	c.model, c.builtIn = builtInOf(c.config, components)
	if c.builtIn {
		return c, nil
	}
	c.model = read
	if whyMore != nil {
		c.unknown = fmt.Sprintf("%s was read, but %v", file, whyMore)
	}
	return c, nil
}

const notFound = "it is not built in, and no config.json was found in such a folder or in the hub's cache; --model can name one"

func (c checkpoint) isOutlined() bool { return c.outline.lineage != "" }

// isRecognized reports whether a checkpoint is a built-in or an outlined model.
func (c checkpoint) isRecognized() bool { return c.builtIn || c.isOutlined() }

// knownTraits returns the traits of a checkpoint's outline, or those that its components show.
func (c checkpoint) knownTraits() traits {
	shown := traitsOf(c.model, c.builtIn)
	if !c.isOutlined() {
		return shown
	}
	outlined := c.outline
	outlined.heads = cmp.Or(outlined.heads, shown.heads)
	return outlined
}

func lookUpBuiltIn(name string) (kv.Model, bool) {
	if m, ok := kv.LookupModel(name); ok {
		return m, true
	}
	return kv.LookupModel(baseName(name))
}

// baseName returns a checkpoint's name without its folder or organisation.
func baseName(name string) string { return modelname.Short(strings.TrimSuffix(name, "/config.json")) }

func sameCache(a, b kv.Model) bool {
	needed := func(m kv.Model) []kv.Component {
		return slices.DeleteFunc(slices.Clone(m.Components), func(c kv.Component) bool { return c.Optional })
	}
	return slices.EqualFunc(needed(a), needed(b), func(x, y kv.Component) bool {
		return x.Name == y.Name && len(x.Layers) == len(y.Layers) && x.Heads == y.Heads && x.HeadBytes == y.HeadBytes
	})
}

// differs reports whether two checkpoints are known to be different models.
func (c checkpoint) differs(o checkpoint) bool {
	switch {
	case c.config != nil && o.config != nil && c.config.shape() != o.config.shape():
		return true
	case c.builtIn && o.builtIn:
		return strings.TrimSuffix(c.model.ID, "-fp8") != strings.TrimSuffix(o.model.ID, "-fp8")
	case c.isRecognized() && o.isRecognized():
		return c.outline.lineage != o.outline.lineage
	}
	return c.unknown == "" && o.unknown == "" && !sameCache(c.model, o.model)
}

// insight ranks what is known of a checkpoint.
func (c checkpoint) insight() int {
	switch {
	case c.name == "":
		return 0
	case c.unknown == "":
		return 3
	case c.config != nil:
		return 2
	}
	return 1
}

// findModels gives each server its model. name is that of --model, which stands for a checkpoint that cannot be looked up.
// A server whose flags name no checkpoint has the other's.
func (v *Verdict) findModels(name string, p, d *server) error {
	either := cmp.Or(p.values["model"], d.values["model"], name)
	if either == "" {
		return errors.New("--model is missing: want a folder with a config.json, or a model's name, such as Qwen/Qwen3-8B")
	}
	read := configs{}
	given, err := read.lookUpGiven(name)
	if err != nil {
		return fmt.Errorf("--model: %w", err)
	}
	for _, s := range []*server{p, d} {
		s.values["model"] = cmp.Or(s.values["model"], either)
		s.checkpoint, err = read.lookUp(s.values["model"], s.values["revision"])
		if err != nil {
			return fmt.Errorf("--%v-flags: %w", s.side, err)
		}
		if name != "" && s.isOnlyNamed() {
			s.checkpoint = checkpoint{name: s.name, model: kv.Model{ID: baseName(s.name)}, unknown: notFound}
		}
		if name != "" && s.onHub && s.unknown == notFound && s.name != name && given.unknown != notFound {
			v.Unchecked = append(v.Unchecked, fmt.Sprintf("whether %v's %s exists, and is %s", s.side, s.name, name))
		}
		if name != "" && s.checkpoint.differs(given) {
			return fmt.Errorf("--%v-flags start %s, but --model is %s", s.side, s.name, name)
		}
	}
	weights := p.values["$KVFERRY_WEIGHTS"]
	if weights != "" && weights == d.values["$KVFERRY_WEIGHTS"] && (p.unknown != "" || d.unknown != "" || sameCache(p.model, d.model)) {
		v.Unchecked = append(v.Unchecked, "whether the two checkpoints can share a cache: KVFERRY_WEIGHTS says so")
	} else if err := v.compareModels(p.checkpoint, d.checkpoint, name != ""); err != nil {
		return err
	}
	best := slices.MaxFunc([]checkpoint{given, p.checkpoint, d.checkpoint}, func(a, b checkpoint) int { return a.insight() - b.insight() })
	for _, s := range []*server{p, d} {
		s.values["checkpoint"] = s.name + " " + name
		if files := s.config; len(v.Reasons) == 0 {
			s.checkpoint = best
			if files != nil { // they say how this side is quantized
				s.config = files
			}
		}
		s.traits = s.knownTraits()
	}
	switch {
	case len(v.Reasons) > 0:
	case given.unknown == notFound:
		v.Unfound = given.whyUnfound()
	case best.unknown == notFound:
		v.Unfound = best.whyUnfound()
	case name == "" && best.isOnlyNamed():
		v.Unchecked = append(v.Unchecked, fmt.Sprintf("whether %s, which is not here, holds %s; --model can say so", best.name, best.model.ID))
	}
	return nil
}

// isOnlyNamed reports whether a checkpoint is a folder that is not here, and has the name of a built-in or outlined model.
func (c checkpoint) isOnlyNamed() bool {
	return c.isRecognized() && c.config == nil && !c.onHub && strings.Contains(c.name, "/") && !strings.Contains(c.name, "models--")
}

func (c checkpoint) whyUnfound() error {
	_, err := kvfile.Model(baseName(c.name))
	return fmt.Errorf("the model %s has no config.json in such a folder or in the hub's cache, and is not built in: %w", c.name, err)
}

// lookUpGiven looks up the value of --model. A bare word that is not found is probably a misspelled built-in model.
func (files configs) lookUpGiven(name string) (checkpoint, error) {
	if name == "" {
		return checkpoint{}, nil
	}
	c, err := files.lookUp(name, "")
	switch {
	case err != nil || c.isRecognized() || c.config != nil || hubName(name):
		return c, err
	case strings.Contains(name, "/"):
		return c, fmt.Errorf("got %q, which has no config.json, want a folder with one, or a model's name", name)
	}
	_, err = kvfile.Model(name)
	return c, err
}

// compareModels notes whether two servers have the same model. vouched means that the user has named it with --model.
func (v *Verdict) compareModels(p, d checkpoint, vouched bool) error {
	alike := strings.EqualFold(baseName(p.name), baseName(d.name))
	filesDiffer := p.config != nil && d.config != nil && !reflect.DeepEqual(p.config, d.config)
	switch {
	case p.differs(d), !alike && !vouched && p.onHub && d.onHub:
		v.Reasons = append(v.Reasons, kv.Reason{Field: "the model", Prefill: p.name, Decode: d.name,
			Text: fmt.Sprintf("both sides must have the same model: prefill has %s, decode %s", p.name, d.name)})
	case alike && !filesDiffer:
	case !vouched && min(p.insight(), d.insight()) == 1:
		return fmt.Errorf("--prefill-flags start %s and --decode-flags %s, and one of these cannot be read here: if they are one model, name it with --model", p.name, d.name)
	default:
		v.Unchecked = append(v.Unchecked, fmt.Sprintf("whether %s and %s have the same weights and configuration", p.name, d.name))
	}
	return nil
}
