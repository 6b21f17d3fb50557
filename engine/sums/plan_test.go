package sums

import (
	"maps"
	"math/rand/v2"
	"testing"

	"kvferry/kv"
	"kvferry/transport/rdma"
)

// The two sides of a room may group the same tensors differently.
func TestATensorsSumDoesNotDependOnItsNeighbours(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 3))
	memory := noise(r, 64)
	add := func(sums map[string]uint64, rows ...kv.Covered) {
		plan := NewPlan(rdma.GrantID{1}, rows)
		for _, table := range plan.tables {
			o := Order{Columns: plan.columns, Table: table.Table}
			if err := table.addTo(sums, o.Apply(func(uint64) []byte { return memory }).Results); err != nil {
				t.Fatal(err)
			}
		}
	}
	var rows []kv.Covered
	want := map[string]uint64{}
	for range 100 {
		c := pagesOf(r.Perm(2), 1+r.IntN(2), 1, 8)[0]
		for i := range c.Tensors {
			x := &c.Tensors[i]
			x.Box = r.IntN(2)
			x.Layer = r.IntN(2)
			x.Component = []string{"k", "v"}[x.Box]
			add(want, kv.Covered{Units: c.Units, Tensors: c.Tensors[i : i+1]})
		}
		rows = append(rows, c)
	}
	got := map[string]uint64{}
	add(got, rows...)
	if !maps.Equal(got, want) {
		t.Errorf("got %x, want %x", got, want)
	}
}
