package hostbench

import (
	"math/rand/v2"

	"kvferry/kv"
)

// Scatter says how the pages of a prompt lie in a pool: in shuffled runs of neighbouring pages.
type Scatter struct {
	Run  int  // the mean length of a run
	Even bool // all runs have that length, so both sides' runs end at the same tokens
}

// order returns all pages of a pool, in the order in which requests get them.
func (s Scatter) order(pages uint32, random *rand.Rand) []uint32 {
	var runs []kv.Run
	for at := uint32(0); at < pages; {
		n := uint32(s.Run)
		if !s.Even {
			n = 1 + random.Uint32N(2*n-1)
		}
		runs = append(runs, kv.Run{First: at, Count: min(n, pages-at)})
		at += n
	}
	random.Shuffle(len(runs)-1, func(i, k int) { runs[i], runs[k] = runs[k], runs[i] }) // the last may be short, and stays last
	all := make([]uint32, 0, pages)
	for _, r := range runs {
		for i := range r.Count {
			all = append(all, r.First+i)
		}
	}
	return all
}

// prompt is where one side keeps a request.
type prompt struct {
	length uint64
	pages  []uint32 // at least as many as it needs
	slot   uint32
}

// tables returns the pages that a rank names for the tokens [from, to). Windows and state come with the last tokens.
func (p prompt) tables(pools []kv.Pool, from, to uint64) (out []kv.PoolTable) {
	for _, pool := range pools {
		first, n := pool.Need(0, p.length)
		stripe, pages := pool.Stripe(), p.pages
		low, high := first/stripe, first/stripe+uint64(n)
		isState := pool.PageTokens == 0
		switch {
		case pool.Window == 0 && !isState:
			low, high = max(low, from/stripe), min(high, (to-1)/stripe+1)
		case to < p.length:
			continue
		case isState:
			pages = []uint32{p.slot}
		}
		if low < high {
			out = append(out, pool.ID().Table(kv.PageTable{First: low * stripe, Pages: pages[low:high:high]}))
		}
	}
	return out
}
