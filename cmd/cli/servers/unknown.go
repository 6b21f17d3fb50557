package servers

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvferry/kv"
)

// possibleTraits returns the traits that a checkpoint may have if its cache is not wholly known.
func (c checkpoint) possibleTraits() (all []traits) {
	if c.isOutlined() {
		return []traits{c.outline}
	}
	models, _ := likeModels(c.config)
	for _, m := range models {
		all = append(all, traitsOf(m, true))
	}
	return all
}

// judgeFlags judges two servers whose cache is not wholly known. It tries their flags with all the traits that their model
// may have: what only some of those refuse is left open.
func (v *Verdict) judgeFlags(e *engine, p, d *server) {
	models := p.possibleTraits()
	refused := map[string]int{}
	var first []kv.Reason
	for i, m := range models {
		p, d := *p, *d
		for _, s := range []*server{&p, &d} {
			heads := s.heads
			s.traits = m
			s.heads = cmp.Or(heads, s.heads)
			e.settle(s)
		}
		reasons, open := e.judge(&p, &d)
		if i == 0 {
			first = reasons
			v.Unchecked = append(v.Unchecked, open...)
		}
		fields := map[string]bool{}
		for _, r := range reasons {
			fields[r.Field] = true
		}
		for field := range fields {
			refused[field]++
		}
	}
	v.Reasons = slices.DeleteFunc(first, func(r kv.Reason) bool { return refused[r.Field] < len(models) })
	what := "the cache"
	if len(p.model.Components) > 0 {
		what = "all the cache"
		v.Reasons = append(v.Reasons, kv.MatchDeployments(v.Prefill.Deployment, v.Decode.Deployment, 1, 1).Reasons()...)
	}
	v.Unchecked = append(v.Unchecked, fmt.Sprintf("whether the ranks can divide %s of %s: %s", what, p.name, p.unknown))
	if len(refused) > 0 && len(v.Reasons) == 0 {
		v.Unchecked = append(v.Unchecked, "whether this model allows what some others do not: "+strings.Join(slices.Sorted(maps.Keys(refused)), "; "))
	}
}
