package paths

import (
	"fmt"
	"slices"
	"strings"
)

// Policy is what the operator of a node allows and demands. The zero value is the default.
type Policy struct {
	NoDirect, NoRing bool // for pairs in which an engine has a ring
	NamesDirect      bool // a setting names the direct path, which an AMD GPU takes only then

	RequireDirect bool     // a pair that would use the ring is not ready
	Providers     []string // if not empty, a pair whose link has another provider is not ready
}

// Parse reads the settings paths and require. providers lists all providers, fastest first.
func Parse(allowed, required, providers []string) (p Policy, err error) {
	for _, name := range allowed {
		if Path(name) != Direct && Path(name) != Ring {
			return p, fmt.Errorf("paths: got %q, want %s, %s or both", name, Direct, Ring)
		}
	}
	if len(allowed) > 0 {
		p.NoDirect, p.NoRing = !slices.Contains(allowed, string(Direct)), !slices.Contains(allowed, string(Ring))
	}
	p.NamesDirect = slices.Contains(allowed, string(Direct)) || slices.Contains(required, string(Direct))
	for _, name := range required {
		switch i := slices.Index(providers, name); {
		case Path(name) == Direct && p.NoDirect:
			return p, fmt.Errorf("require: got %s, want it only if paths allows it", name)
		case Path(name) == Direct:
			p.RequireDirect = true
		case i < 0:
			return p, fmt.Errorf("require: got %q, want %s, or one of the providers %s", name, Direct, strings.Join(providers, ", "))
		case p.Providers != nil:
			return p, fmt.Errorf("require: got the providers %s and %s, want only the slowest that is acceptable", p.Providers[len(p.Providers)-1], name)
		default:
			p.Providers = providers[:i+1]
		}
	}
	return p, nil
}
