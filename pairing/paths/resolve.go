package paths

import (
	"fmt"
	"unsafe"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// Resolved holds copies or ranges as the provider of the direct path takes them. Rooms resolve them ahead, because
// rooms run in parallel and all share one transport. The zero value leaves the work, and any error, to the transport.
type Resolved[T any] struct {
	provider string
	items    []T
}

// For returns the items if they are resolved for the provider, and otherwise what resolve returns.
func (r Resolved[T]) For(provider string, resolve func() ([]T, error)) ([]T, error) {
	if r.items == nil || r.provider != provider {
		return resolve()
	}
	return r.items, nil
}

// DirectCopies resolves the copies of a write, if it can go direct.
func DirectCopies(copies []kv.Copy, source, target Memory) (r Resolved[rdma.Copy]) {
	r.provider = DirectProvider(source, target)
	if r.provider != "" {
		r.items, _ = ResolveCopies(copies, source.Regions, target.Regions, r.provider)
	}
	return r
}

// DirectRanges resolves the ranges of a grant, if its writes can go direct.
func DirectRanges(ranges []kv.Range, source, target Memory) (r Resolved[rdma.Range]) {
	r.provider = DirectProvider(source, target)
	if r.provider != "" {
		r.items, _ = ResolveRanges(ranges, target.Regions, r.provider)
	}
	return r
}

// ResolveCopies replaces the region numbers in a write's copies by a provider's region IDs.
func ResolveCopies(planned []kv.Copy, sources, targets []*messages.Region, provider string) ([]rdma.Copy, error) {
	copies := make([]rdma.Copy, len(planned))
	for i := range planned {
		from := &planned[i]
		source, err := wirePlace(from.Source, sources, provider)
		if err != nil {
			return nil, fmt.Errorf("copy %d: source: %w", i, err)
		}
		target, err := wirePlace(from.Target, targets, provider)
		if err != nil {
			return nil, fmt.Errorf("copy %d: target: %w", i, err)
		}
		copies[i] = rdma.Copy{Source: source, Target: target, Bytes: from.Bytes, Count: from.Count, Runs: wirePairs(from.Runs)}
	}
	return copies, nil
}

func wirePlace(p kv.Place, regions []*messages.Region, provider string) (rdma.Place, error) {
	id, err := RegionID(regions, p.Region, provider)
	return rdma.Place{Region: id, Offset: p.Offset, UnitStride: p.UnitStride, Stride: p.Stride}, err
}

// wirePairs returns the same memory as the provider's type, so that shared runs stay shared. Neither side modifies
// runs. The conversion of the pointer compiles only while both types have the same fields.
func wirePairs(runs []kv.PairRun) []rdma.PairRun {
	return unsafe.Slice((*rdma.PairRun)(unsafe.SliceData(runs)), len(runs))
}

// ResolveRanges is like ResolveCopies, for the ranges of a grant.
func ResolveRanges(from []kv.Range, regions []*messages.Region, provider string) ([]rdma.Range, error) {
	ranges := make([]rdma.Range, len(from))
	for i := range from {
		r := &from[i]
		id, err := RegionID(regions, r.Region, provider)
		if err != nil {
			return nil, fmt.Errorf("range %d: %w", i, err)
		}
		ranges[i] = rdma.Range{
			Region: id, Offset: r.Offset, UnitStride: r.UnitStride, Bytes: r.Bytes,
			Count: r.Count, Stride: r.Stride, Runs: wireRuns(r.Runs),
		}
	}
	return ranges, nil
}

// wireRuns is like wirePairs, for the ranges of a grant.
func wireRuns(runs []kv.Run) []rdma.Run {
	return unsafe.Slice((*rdma.Run)(unsafe.SliceData(runs)), len(runs))
}

// RegionID returns a provider's ID for region i of an engine.
func RegionID(regions []*messages.Region, i uint32, provider string) (rdma.RegionID, error) {
	if int(i) >= len(regions) {
		return 0, fmt.Errorf("region %d is not registered, the engine has %d", i, len(regions))
	}
	for _, key := range regions[i].Keys {
		if key.Provider == provider {
			return rdma.RegionID(key.Region), nil
		}
	}
	return 0, fmt.Errorf("region %d is not registered with provider %s", i, provider)
}
