package transfer

import (
	"reflect"
	"slices"
	"testing"

	"kvferry/messages"
	"kvferry/tests/support/extent"
)

// The search merges states that canon encodes equally. If canon omitted a relevant field,
// two merged states would react differently to some event.
func TestEqualStatesHaveEqualFutures(t *testing.T) {
	extent.Slow(t)
	for _, tr := range setups {
		t.Run(tr.name, func(t *testing.T) {
			c, sample := newFixture(t, tr), 300
			if !*allBounds {
				sample = 50
			}
			for _, k := range []fault{abortRoom, breakSession, cutOff} {
				c.others = slices.Grow(c.others, sample)
				var v search
				var left faults
				left[k] = 1
				v.begin(&explorer{fixture: c, prompt: true})
				v.run(v.first(left), 20_000)
			}
			others := c.others
			tried := 0
			for key, want := range c.steps {
				state, ev := stateID(key>>16), eventID(key)
				for _, o := range others {
					if o.same != state {
						continue
					}
					s := c.replay(o.from)
					s.take(c.events[o.by])
					got := &stepped{}
					c.try(s, state, ev, got)
					if tried++; got.to != want.to || got.broken != want.broken || !slices.Equal(got.acts, want.acts) {
						t.Fatalf("in one state, after %T: got state %d and %v, want %d and %v", c.events[ev], got.to, got.acts, want.to, want.acts)
					}
				}
			}
			if tried == 0 {
				t.Error("no state was reached in two ways")
			}
			t.Logf("%d steps were tried again, from %d states", tried, len(others))
		})
	}
}

// Every entry of canonSkips names an existing field, so a renamed field gets reviewed.
func TestCanonSkipsNamesExistingFields(t *testing.T) {
	exists := map[string]bool{}
	for _, v := range []any{
		&party{}, &resender{}, &Receiver{}, &target{}, &write{}, &writer{}, &Chunk{}, &EarlyVotes{}, &grantPart{}, &messages.Answer{}, &messages.Grant{},
	} {
		typ := reflect.TypeOf(v).Elem()
		for field := range typ.Fields() {
			exists[typ.Name()+"."+field.Name] = true
		}
	}
	for name := range canonSkips {
		if !exists[name] {
			t.Errorf("the field %s does not exist", name)
		}
	}
}
