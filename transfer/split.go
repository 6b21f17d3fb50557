package transfer

import "kvferry/kv"

// split groups copies, in order, into writes. The argument "most" is the maximum size of
// a write, in bytes. A larger copy is cut between its units (pages or slots). A single
// unit is never cut, even if it exceeds the limit.
func split(copies []kv.Copy, most uint64) [][]kv.Copy {
	var out [][]kv.Copy
	all := make([]kv.Copy, 0, len(copies)) // backs all writes; the current write is all[from:]
	from, room := 0, most
	var count counter
	flush := func() {
		if len(all) > from {
			out = append(out, all[from:len(all):len(all)])
		}
		from, room = len(all), most
	}
	for i := range copies {
		c := copies[i]
		unit := c.Bytes * uint64(c.Count[0]) * uint64(c.Count[1])
		if n := unit * count.units(c.Runs); n <= room || n <= most {
			if n > room {
				flush()
			}
			all = append(all, c)
			room -= n
			continue
		}
		rest := c.Runs
		for len(rest) > 0 {
			fit := uint64(0)
			if unit > 0 {
				fit = room / unit
			}
			if fit == 0 {
				flush()
				fit = max(1, most/max(1, unit))
			}
			c.Runs, rest = cutRuns(rest, fit)
			all = append(all, c)
			if n := unit * units(c.Runs); n < room {
				room -= n
			} else {
				flush()
			}
		}
	}
	flush()
	return out
}

func units(runs []kv.PairRun) uint64 {
	n := uint64(0)
	for i := range runs {
		n += uint64(runs[i].Count)
	}
	return n
}

// counter counts the units of runs, once for neighbouring copies that share them.
type counter struct {
	last []kv.PairRun
	n    uint64
}

func (c *counter) units(runs []kv.PairRun) uint64 {
	if len(runs) != len(c.last) || len(runs) > 0 && &runs[0] != &c.last[0] {
		c.last, c.n = runs, units(runs)
	}
	return c.n
}

// cutRuns returns the first n units of runs, and the rest. It does not modify runs.
func cutRuns(runs []kv.PairRun, n uint64) (head, rest []kv.PairRun) {
	for i, r := range runs {
		if uint64(r.Count) < n {
			n -= uint64(r.Count)
			continue
		}
		if uint64(r.Count) == n {
			return runs[: i+1 : i+1], runs[i+1:]
		}
		first, second := r, r
		first.Count = uint32(n)
		second.Source += first.Count * r.SourceStep
		second.Target += first.Count * r.TargetStep
		second.Count -= first.Count
		head = append(append(head, runs[:i]...), first)
		rest = append(append(rest, second), runs[i+1:]...)
		return head, rest
	}
	return runs, nil
}

func copyBytes(copies []kv.Copy) uint64 {
	n := uint64(0)
	var count counter
	for i := range copies {
		c := &copies[i]
		n += count.units(c.Runs) * uint64(c.Count[0]) * uint64(c.Count[1]) * c.Bytes
	}
	return n
}
