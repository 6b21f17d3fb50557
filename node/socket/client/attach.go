package client

import (
	"encoding/binary"
	"slices"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/node/socket"
	"kvferry/node/socket/api"
	"kvferry/transport/rdma"
)

// attach returns the message that describes an engine.
func attach(a *socket.Attachment) *api.ToNode {
	out := &api.Attach{
		Version: socket.Version, Software: a.Software, Role: api.Role(a.Role), Instance: a.Instance, Rank: rank(a.Rank),
		Size:    rank(kv.Rank{DP: a.Layout.DP, PP: a.Layout.PP, CP: a.Layout.CP, TP: a.Layout.TP}),
		CpSplit: a.Layout.Split.String(), Model: model(a),
		Addresses: a.Addresses, ValueBytes: uint32(a.ValueBytes), Hashes: a.Hashes, Offers: a.Offers, Awaited: a.Awaited, Goodbye: a.Goodbye,
	}
	if slices.ContainsFunc(a.Layout.Model.Components, func(c kv.Component) bool { return c.Group > 0 }) {
		out.Features = append(out.Features, socket.FeatureGroups)
	}
	if slices.ContainsFunc(a.Layout.Model.Components, func(c kv.Component) bool { return c.OpenRow || c.Chunked || c.Unsplit }) {
		out.Features = append(out.Features, socket.FeatureRows)
	}
	if a.BothRoles {
		out.Features = append(out.Features, socket.FeatureBothRoles)
	}
	var cache []uint64
	for i := range a.Layout.Engines {
		if e := &a.Layout.Engines[i]; e.Rank == a.Rank {
			cache = e.RegionBytes
			for k := range e.Shards {
				out.Tensors = append(out.Tensors, tensor(&e.Shards[k]))
			}
		}
	}
	for i, m := range a.Memory {
		out.Regions = append(out.Regions, m.Len())
		if m.Device() != nil {
			out.Devices = append(out.Devices, device(i, m))
		}
	}
	if slices.ContainsFunc(out.Devices, func(d *api.Device) bool { return d.PartBytes > 0 }) {
		out.Features = append(out.Features, socket.FeatureParts)
	}
	if slices.ContainsFunc(a.Memory, (*rdma.Memory).Movable) {
		out.Features = append(out.Features, socket.FeatureMovable)
	}
	if a.SlotBytes > 0 {
		out.Ring = &api.Ring{SlotBytes: a.SlotBytes, Slots: uint32(out.Regions[len(out.Regions)-1] / a.SlotBytes), Unexported: a.Unexported}
		out.Ring.Sums, out.Ring.Unsummed, out.Ring.HostMemory = a.Unsummed == "", a.Unsummed, a.HostMemory
		out.Ring.Pci = a.Memory[len(a.Memory)-1].Near().PCI
		out.Ring.HostOutbox = a.HostOutbox
		if l := a.Links; l != nil {
			out.Ring.Links = &api.GpuLinks{Id: l.GetId(), Linked: l.GetLinked(), Domain: l.GetDomain(), Unknown: l.GetUnknown()}
		}
		out.Regions, out.Features = cache, append(out.Features, socket.FeatureRing)
	}
	return &api.ToNode{Body: &api.ToNode_Attach{Attach: out}}
}

func device(region int, m *rdma.Memory) *api.Device {
	first := m.Device()
	d := &api.Device{Region: uint32(region), Offset: first.Offset, Address: first.Addr, Pci: m.Near().PCI}
	for _, part := range m.Exports()[1:] {
		d.PartBytes, d.PartOffsets = first.Bytes, append(d.PartOffsets, part.Offset)
	}
	return d
}

func rank(r kv.Rank) *api.Rank {
	return &api.Rank{Dp: uint32(r.DP), Pp: uint32(r.PP), Cp: uint32(r.CP), Tp: uint32(r.TP)}
}

func model(a *socket.Attachment) *api.Model {
	m := &api.Model{Id: a.Layout.Model.ID, Revision: a.Layout.Model.Revision}
	for _, f := range a.Facts {
		m.Facts = append(m.Facts, &api.Fact{Name: f.Name, Value: f.Value})
	}
	for _, t := range a.Layout.Model.Traits {
		m.Traits = append(m.Traits, &api.Trait{Group: t.Group, Name: t.Name, Given: t.Given, Used: t.Used})
	}
	for i := range a.Layout.Model.Components {
		c := &a.Layout.Model.Components[i]
		out := &api.Component{
			Name: c.Name, Slot: c.Kind == kv.Slot, Heads: uint32(c.Heads), HeadBytes: c.HeadBytes, Dtype: c.DType.String(),
			Optional: c.Optional, RowTokens: c.RowTokens, Window: c.Window, SlotRows: c.SlotRows, Group: c.Group,
			OpenRow: c.OpenRow, Chunked: c.Chunked, Unsplit: c.Unsplit,
		}
		for _, l := range c.Layers {
			out.Layers = append(out.Layers, uint32(l))
		}
		m.Components = append(m.Components, out)
	}
	return m
}

func tensor(s *kv.Shard) *api.Tensor {
	t := &api.Tensor{
		Component: s.Component, HeadLow: uint32(s.Heads.Low), HeadHigh: uint32(s.Heads.High),
		PageTokens: s.PageTokens, PageStride: s.PageStride, RowStride: s.RowStride, HeadStride: s.HeadStride,
	}
	for _, l := range s.Layers {
		t.Layers = append(t.Layers, &api.Layer{Layer: uint32(l.Layer), Region: l.Region, Offset: l.Offset, Pages: l.Pages})
	}
	return t
}

// Held is a room of an earlier attachment that may still access its pages. The node sends Quiet when it no
// longer can.
type Held struct {
	Handle engine.Handle
	Pages  []kv.PoolTable
}

func held(all []*api.Held) []Held {
	var out []Held
	for _, h := range all {
		one := Held{Handle: engine.Handle(h.GetHandle())}
		for _, p := range h.GetPages() {
			t := kv.PoolTable{Window: p.GetWindow(), Group: p.GetGroup(), PageTable: kv.PageTable{First: p.GetFirstToken()}}
			for b := p.GetPages(); len(b) >= 4; b = b[4:] {
				t.Pages = append(t.Pages, binary.LittleEndian.Uint32(b))
			}
			one.Pages = append(one.Pages, t)
		}
		out = append(out, one)
	}
	return out
}
