package kv

import (
	"fmt"
	"math"
	"slices"
)

// PagesFor returns the range of pages that hold the tokens [from, to). The result `first` is the
// token at which the first page starts, and n is the number of pages. pageTokens must be at least 1.
// If from == to, n is 0.
func PagesFor(pageTokens uint32, from, to uint64) (first uint64, n int) {
	p := uint64(pageTokens)
	first = from - from%p
	if from >= to {
		return first, 0
	}
	return first, int((to-1)/p - from/p + 1)
}

// PackPages packs a list of pages into runs, each with a constant step. It produces only ascending
// runs, so an unordered list needs a run for every one or two pages.
func PackPages(pages []uint32) []Run {
	var runs []Run
	for _, p := range pages {
		n := len(runs)
		if n > 0 && extend(&runs[n-1], p) {
			continue
		}
		// The last run may consist of two pages with a gap. If p directly follows the second page of
		// such a run, move that second page into a new run with p.
		if n > 0 {
			if r := &runs[n-1]; r.Count == 2 && r.Step != 1 && uint64(r.First)+uint64(r.Step)+1 == uint64(p) {
				last := r.First + r.Step
				r.Count, r.Step = 1, 1
				runs = append(runs, Run{First: last, Count: 2, Step: 1})
				continue
			}
		}
		runs = append(runs, Run{First: p, Count: 1, Step: 1})
	}
	return runs
}

// extend adds page p to r if p continues the run, and reports whether p was added.
func extend(r *Run, p uint32) bool {
	last := uint64(r.First) + uint64(r.Count-1)*uint64(r.Step)
	if uint64(p) <= last || r.Count == math.MaxUint32 {
		return false
	}
	step := uint32(uint64(p) - last)
	if r.Count == 1 {
		r.Step = step
	}
	if r.Step != step {
		return false
	}
	r.Count++
	return true
}

// UnpackPages reverses PackPages for runs received from the network. It checks that the runs name at
// most `limit` pages before allocating anything.
func UnpackPages(runs []Run, limit int) ([]uint32, error) {
	total := uint64(0)
	for i, r := range runs {
		if r.Count == 0 {
			return nil, fmt.Errorf("pages: run %d has count 0, want at least 1", i)
		}
		if r.Count > 1 && r.Step == 0 {
			return nil, fmt.Errorf("pages: run %d names page %d %d times (step 0)", i, r.First, r.Count)
		}
		if last := uint64(r.First) + uint64(r.Count-1)*uint64(r.Step); last > math.MaxUint32 {
			return nil, fmt.Errorf("pages: run %d ends at page %d, want at most %d", i, last, uint32(math.MaxUint32))
		}
		total += uint64(r.Count)
		if limit < 0 || total > uint64(limit) {
			return nil, fmt.Errorf("pages: runs name at least %d pages, want at most %d", total, max(limit, 0))
		}
	}
	pages := make([]uint32, 0, total)
	for _, r := range runs {
		for i := range r.Count {
			pages = append(pages, r.First+i*r.Step)
		}
	}
	return pages, nil
}

// repeatedPage returns a page that occurs more than once in the list, if there is one.
func repeatedPage(pages []uint32) (uint32, bool) {
	if len(pages) == 0 {
		return 0, false
	}
	top := slices.Max(pages)
	if words := uint64(top)/64 + 1; words <= 4*uint64(len(pages))+64 {
		seen := make([]uint64, words)
		for _, p := range pages {
			if seen[p/64]&(1<<(p%64)) != 0 {
				return p, true
			}
			seen[p/64] |= 1 << (p % 64)
		}
		return 0, false
	}
	// For a few pages from a large pool, sorting is cheaper than a bitmap of the whole pool.
	sorted := slices.Sorted(slices.Values(pages))
	for i := 1; i < len(sorted); i++ {
		if sorted[i] == sorted[i-1] {
			return sorted[i], true
		}
	}
	return 0, false
}
