package scale

import (
	"fmt"

	"kvferry/engine"
	"kvferry/kv"
)

// Shape describes a cluster. Each node has one engine, and instances alternate between prefill and decode.
type Shape struct{ Instances, DP, TP int }

// ShapeOf returns a shape with the given number of nodes. Larger clusters get larger instances.
func ShapeOf(nodes int) (Shape, error) {
	const dp = 5
	for _, tp := range []int{4, 2, 1} {
		if pair := 2 * dp * tp; nodes%pair == 0 && nodes >= pair*tp {
			return Shape{Instances: nodes / (dp * tp), DP: dp, TP: tp}, nil
		}
	}
	return Shape{}, fmt.Errorf("nodes: got %d, want a positive multiple of %d", nodes, 2*dp)
}

func (s Shape) ranks() int { return s.DP * s.TP }
func (s Shape) nodes() int { return s.Instances * s.ranks() }

// layout returns the memory layout of each instance.
func (s Shape) layout() (*kv.Instance, error) {
	m, _ := kv.LookupModel(model)
	d := kv.Deployment{
		Model: m, DP: s.DP, TP: s.TP, PP: 1, PageTokens: pageTokens, Layout: kv.NHD, MetaRows: poolRooms, MetaRowBytes: engine.MetaHeader,
	}
	layout, reasons := d.Instance(poolPages)
	if len(reasons) > 0 {
		return nil, reasons[0]
	}
	return layout, nil
}
