package servers

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"kvferry/kv"
	"kvferry/kv/kvfile"
)

// checkpoint is what is known of a server's model.
type checkpoint struct {
	name    string   // as the user has given it
	model   kv.Model // without components if its cache is unknown
	builtIn bool
	onHub   bool   // the name is one on the hub, and no path
	config  config // nil if none was found
	unknown string // why its cache is
}

// lookUp reads a checkpoint's config.json, and looks for its name among the built-in models. Where the two disagree, the file counts.
func lookUp(name, revision string) (checkpoint, error) {
	c := checkpoint{name: name}
	if c.model, c.builtIn = kv.LookupModel(name); !c.builtIn {
		c.model, c.builtIn = kv.LookupModel(baseName(name))
	}
	file := findConfig(name, revision)
	if c.onHub = hubName(name) && file != path.Join(name, "config.json"); file == "" {
		if !c.builtIn {
			c.model.ID, c.unknown = baseName(name), "it is not built in, and no config.json was found in such a folder or in the hub's cache; --model can name one"
		}
		return c, nil
	}
	var err error
	if c.config, err = readConfig(file); err != nil {
		return c, err
	}
	switch components, err := c.config.components(); {
	case err == nil && !(c.builtIn && sameCache(c.model, kv.Model{Components: components})):
		c.model, c.builtIn = kv.Model{ID: baseName(name), Components: components}, false
	case err != nil && !c.builtIn:
		c.model.ID, c.unknown = baseName(name), fmt.Sprintf("%s was read, but %v", file, err)
	}
	return c, nil
}

// baseName returns a checkpoint's name without its folder or organisation; see python/kvferry/plugin/identity.py.
func baseName(name string) string {
	for part := range strings.SplitSeq(name, "/") {
		if strings.HasPrefix(part, "models--") { // the hub's cache
			return part[strings.LastIndex(part, "--")+2:]
		}
	}
	return path.Base(strings.TrimSuffix(name, "/config.json"))
}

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
	given, err := lookUpGiven(name)
	if err != nil {
		return fmt.Errorf("--model: %w", err)
	}
	for _, s := range []*server{p, d} {
		s.values["model"] = cmp.Or(s.values["model"], either)
		if s.checkpoint, err = lookUp(s.values["model"], s.values["revision"]); err != nil {
			return fmt.Errorf("--%v-flags: %w", s.side, err)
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
		if s.values["checkpoint"] = s.name + " " + name; len(v.Reasons) == 0 {
			s.checkpoint = best
		}
		s.traits = traitsOf(s.model)
	}
	return nil
}

// lookUpGiven looks up the value of --model. A bare word that is not found is probably a misspelled built-in model.
func lookUpGiven(name string) (checkpoint, error) {
	if name == "" {
		return checkpoint{}, nil
	}
	c, err := lookUp(name, "")
	switch {
	case err != nil || c.builtIn || c.config != nil || hubName(name):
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
	switch {
	case p.differs(d), !alike && p.onHub && d.onHub:
		v.Reasons = append(v.Reasons, kv.Reason{Field: "the model", Prefill: p.name, Decode: d.name,
			Text: fmt.Sprintf("both sides must have the same model: prefill has %s, decode %s", p.name, d.name)})
	case alike:
	case !vouched && min(p.insight(), d.insight()) == 1:
		return fmt.Errorf("--prefill-flags start %s and --decode-flags %s, and one of these cannot be read here: if they are one model, name it with --model", p.name, d.name)
	default:
		v.Unchecked = append(v.Unchecked, fmt.Sprintf("whether %s and %s have the same weights", p.name, d.name))
	}
	return nil
}

// judgeFlags judges two servers whose cache is unknown. It tries their flags with every built-in model: what only some of
// those refuse is left open.
func (v *Verdict) judgeFlags(e *engine, p, d *server) {
	models, refused := kv.Models(), map[string]int{}
	var open []string
	for _, m := range models {
		p, d := *p, *d
		for _, s := range []*server{&p, &d} {
			s.model, s.traits = m, traitsOf(m)
			e.settle(s)
		}
		for _, r := range slices.Concat(e.refuse(&p), e.refuse(&d), e.compare(&p, &d)) {
			refused[r.Text]++
			open = append(open, r.Field)
		}
	}
	for _, r := range slices.Concat(e.refuse(p), e.refuse(d)) {
		if refused[r.Text] == len(models) {
			v.Reasons = append(v.Reasons, r)
		}
	}
	v.Reasons = append(v.Reasons, e.compare(p, d)...)
	v.Unchecked = append(v.Unchecked, fmt.Sprintf("whether the ranks can divide the cache of %s: %s", p.name, p.unknown))
	if slices.Sort(open); len(open) > 0 && len(v.Reasons) == 0 {
		v.Unchecked = append(v.Unchecked, "whether this model allows what some others do not: "+strings.Join(slices.Compact(open), "; "))
	}
}
