package registry

import (
	"strings"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/engine"
	"kvferry/pairing"
)

// partnersDelay merges the changes of a large instance that starts rank by rank. A room waits far longer for its pair.
const partnersDelay = time.Second

// tellPartners tells the engines why their pairs are not ready, partnersDelay after a change.
func (a *Actor) tellPartners(c actor.Context, changed bool) {
	switch now := a.config.Env.Clock.Now(); {
	case a.partnersAt.IsZero() && changed:
		a.partnersAt = now.Add(partnersDelay)
	case !a.partnersAt.IsZero() && !now.Before(a.partnersAt):
		a.partnersAt = time.Time{}
		c.Send(a.config.Engines, partnersOf(a.directory.Pairs(), a.directory.Losses(now)))
	}
}

func partnersOf(pairs []pairing.PairStatus, lost []pairing.Loss) *engine.Partners {
	all := &engine.Partners{Lost: lost}
	for _, p := range pairs {
		all.Pairs = append(all.Pairs, engine.Partner{Prefill: p.Prefill, Decode: p.Decode, Why: strings.Join(engine.ReasonTexts(p.Reasons), "; ")})
	}
	return all
}
