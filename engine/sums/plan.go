package sums

import (
	"encoding/binary"
	"fmt"
	"slices"

	"kvferry/engine/checksum"
	"kvferry/engine/packing"
	"kvferry/kv"
	"kvferry/transport/rdma"
)

// Plan is the orders that sum some rows under one grant.
type Plan struct {
	columns []byte
	tables  []*sumTable
}

// sumTable is the table of one order.
type sumTable struct {
	packing.Table
	components []string // of each piece
	bytes      uint64
}

// NewPlan cuts rows into orders. An order has all tensors of some pages, so that they share its list of units.
func NewPlan(grant rdma.GrantID, rows []kv.Covered) Plan {
	plan := Plan{columns: checksum.Columns(grant)}
	keys := sumKeys{grant: grant}
	for _, c := range rows {
		for tensors := c.Tensors; len(tensors) > 0; {
			n, perUnit := 1, unitBytesOf(&tensors[0])
			for ; n < min(len(tensors), packing.PiecesMost) && perUnit+unitBytesOf(&tensors[n]) <= BytesMost; n++ {
				perUnit += unitBytesOf(&tensors[n])
			}
			plan.add(tensors[:n], keys.of(tensors[:n]), c.Units, perUnit)
			tensors = tensors[n:]
		}
	}
	return plan
}

// sumKeys keeps the keys of the last list of tensors, because partial pages repeat the list of the whole ones.
type sumKeys struct {
	grant   rdma.GrantID
	tensors []kv.CoveredTensor
	keys    []uint64
}

func (k *sumKeys) of(tensors []kv.CoveredTensor) []uint64 {
	if !slices.EqualFunc(k.tensors, tensors, func(a, b kv.CoveredTensor) bool { return a.Box == b.Box && a.Layer == b.Layer }) {
		k.tensors, k.keys = tensors, make([]uint64, len(tensors))
		for i := range tensors {
			k.keys[i] = checksum.Key(k.grant, tensors[i].Box, tensors[i].Layer)
		}
	}
	return k.keys
}

func unitBytesOf(t *kv.CoveredTensor) uint64 { return t.Rows * t.Heads * t.Bytes }

// add adds tensors that have perUnit bytes in each unit. It fills the last order before it begins another.
func (p *Plan) add(tensors []kv.CoveredTensor, keys []uint64, units []kv.CoveredUnit, perUnit uint64) {
	for len(units) > 0 {
		if n := len(p.tables); n == 0 || p.tables[n-1].space(len(tensors), perUnit) == 0 {
			p.tables = append(p.tables, &sumTable{})
		}
		t := p.tables[len(p.tables)-1]
		n, first := min(len(units), max(1, t.space(len(tensors), perUnit))), len(t.Units)/listedBytes
		t.Units = slices.Grow(t.Units, n*listedBytes)
		t.Pieces = slices.Grow(t.Pieces, len(tensors)*packing.PieceBytes)
		t.components = slices.Grow(t.components, len(tensors))
		for _, u := range units[:n] {
			t.Units = binary.LittleEndian.AppendUint64(t.Units, uint64(u.First)<<32|uint64(u.Page))
		}
		for i, c := range tensors {
			t.components = append(t.components, c.Component)
			t.Pieces = (&packing.Piece{
				Region: uint64(c.Region), Offset: c.Offset, UnitStride: c.UnitStride, Bytes: c.Bytes,
				Count: [2]uint64{c.Rows, c.Heads}, Stride: [2]uint64{c.RowStride, c.HeadStride},
				FirstUnit: uint64(first), Units: uint64(n), At: keys[i],
			}).Append(t.Pieces)
		}
		t.bytes, units = t.bytes+uint64(n)*perUnit, units[n:]
	}
}

// space returns how many more units of some tensors the table can take.
func (t *sumTable) space(tensors int, perUnit uint64) int {
	if t.Len()+tensors > packing.PiecesMost || t.bytes > BytesMost {
		return 0
	}
	return min(unitsMost-len(t.Units)/listedBytes, int((BytesMost-t.bytes)/perUnit))
}

// addTo adds an engine's results to the sums of their components, if it has read exactly the bytes of each piece.
func (t *sumTable) addTo(sums map[string]uint64, results []byte) error {
	if len(results) != t.Len()*resultBytes {
		return fmt.Errorf("results: got %d bytes, want %d", len(results), t.Len()*resultBytes)
	}
	var sum uint64 // of neighbouring pieces with the same component
	for i, component := range t.components {
		p, result := t.Piece(i), results[i*resultBytes:]
		if read, want := binary.LittleEndian.Uint64(result[8:]), p.Units*p.Count[0]*p.Count[1]*p.Bytes; read != want {
			return fmt.Errorf("bytes read of component %s: got %d, want %d", component, read, want)
		}
		sum += binary.LittleEndian.Uint64(result)
		if i+1 == len(t.components) || t.components[i+1] != component {
			sums[component] += sum
			sum = 0
		}
	}
	return nil
}
