package engine

import (
	"testing"

	"kvferry/kv"
	"kvferry/messages"
)

func TestEveryByteHasOneOwner(t *testing.T) {
	for _, order := range []kv.Layout{kv.NHD, kv.HND} {
		d := kv.Deployment{Model: testModel(fields{"window": "4", "slots": "2"}), TP: 1, PP: 1, DP: 1, PageTokens: 2, Layout: order, Slots: 2}
		layout, _ := d.Instance(8)
		size := layout.Engines[0].RegionBytes[0]
		memory := func(name string, incarnation uint64, naming bool, at ...Region) *Memory {
			return MemoryOf(messages.Engine{Instance: name, Incarnation: incarnation}, naming, layout, at)
		}
		for name, c := range map[string]struct {
			first, second *Memory
			ok            bool
		}{
			"the same bytes":        {memory("a", 1, false, Region{}), memory("b", 2, false, Region{}), false},
			"one byte in common":    {memory("a", 1, false, Region{}), memory("b", 2, false, Region{Offset: size - 1}), false},
			"adjacent bytes":        {memory("a", 1, false, Region{}), memory("b", 2, false, Region{Offset: size}), true},
			"another file":          {memory("a", 1, false, Region{}), memory("b", 2, false, Region{Inode: 1}), true},
			"a pooled engine again": {memory("a", 1, false, Region{}), memory("a", 2, false, Region{}), false},
			"a naming engine again": {memory("a", 1, true, Region{}), memory("a", 2, true, Region{}), true},
			"another naming engine": {memory("a", 1, true, Region{}), memory("b", 2, true, Region{}), false},
			"naming after pooled":   {memory("a", 1, false, Region{}), memory("a", 2, true, Region{}), false},
		} {
			var o Owners
			if _, err := o.Claim(c.first); err != nil {
				t.Fatal(err)
			}
			if owner, err := o.Claim(c.second); (err == nil) != c.ok || err != nil && owner != c.first.engine {
				t.Errorf("%s: got owner %s and %v", name, owner, err)
			}
			if o.Release(c.first.engine); !c.ok {
				if _, err := o.Claim(c.second); err != nil {
					t.Errorf("%s, after the release: %v", name, err)
				}
			}
		}
		second := &layout.Engines[0].Shards[0].Layers[1]
		second.Region, second.Offset = 1, layout.Engines[0].Shards[0].Layers[0].Offset
		if _, err := new(Owners).Claim(memory("a", 1, false, Region{}, Region{})); err == nil {
			t.Error("overlapping regions of one engine were accepted")
		}
	}
}
