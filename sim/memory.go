package sim

import (
	"slices"

	"kvferry/kv"
	"kvferry/messages"
)

// Pages are filled with poison when a request gets them. Computed bytes are always below 0x80.
const (
	poisonSource = 0xE5
	poisonTarget = 0xD7
)

// compute fills a row with bytes that depend on the prompt and on the row's position.
func compute(b []byte, id messages.RoomID, r kv.Row) {
	for i := range b {
		b[i] = byte(id.Room*31+uint64(id.Attempt)*17+uint64(len(r.Component.Name))*7+uint64(r.Layer)*61+uint64(r.Head)*13+r.Row*5+uint64(i)*3) & 0x7F
	}
}

func (s *server) poison(b []byte) {
	with := byte(poisonTarget)
	if s.prefill() {
		with = poisonSource
	}
	for i := range b {
		b[i] = with
	}
}

func (s *server) metaRow(i uint32) []byte {
	return s.memory[s.kv.Meta.Offset+uint64(i)*s.kv.Meta.RowBytes:][:s.kv.Meta.RowBytes]
}

// eachRow visits the job's rows of the tokens [from, to). If they reach the end of the prompt, it visits
// the open rows and the state too.
func (j *job) eachRow(from, to uint64, visit func(kv.Row, []byte)) {
	s := j.engine.server
	each := func(row kv.Row) { visit(row, s.memory[row.Offset:][:row.Component.HeadBytes]) }
	s.layout.EachRow(s.rank, &j.at, from, to, each)
	if to >= j.length {
		s.layout.EachOpenRow(s.rank, &j.at, j.length, each)
		s.layout.EachStateAt(s.rank, &j.at, j.length, each)
	}
}

// The rest of this file is the allocator of naming engines.

// schedule gives pages to waiting batches. A batch is the jobs of one request on one side; they get
// their pages together. Each DP group serves its batches in order.
func (sim *simulation) schedule() {
	var full []replica
	for _, batch := range slices.Clone(sim.batches) {
		jobs := filter(*batch, func(j *job) bool { return !j.ended })
		if len(jobs) > 0 && (slices.Contains(full, jobs[0].replica()) || !every(jobs, (*job).fits)) {
			full = append(full, jobs[0].replica())
			continue
		}
		remove(&sim.batches, batch)
		for _, j := range jobs {
			j.allocate()
		}
	}
	if !sim.plan.expects {
		return
	}
	for _, p := range sim.processes {
		for _, s := range p.servers {
			if s.engine != nil && s.prefill() {
				s.engine.reportStarved(slices.Contains(full, s.replica()))
			}
		}
	}
}

// need returns the token at which the job's pages in a pool start, and how many pages it needs.
func (j *job) need(pool *kv.Pool) (uint64, int) {
	if j.prefill() {
		return pool.Need(0, j.length)
	}
	return pool.Need(j.prefix, j.length)
}

func (j *job) fits() bool {
	s := j.engine.server
	needed := make([]int, len(s.pools))
	for i, space := range s.spaces {
		_, n := j.need(&s.pools[i])
		needed[space] += n
		if needed[space] > len(s.free[space]) {
			return false
		}
	}
	return len(s.free[len(s.pools)]) > 0
}

// allocate gives the job random free pages.
func (j *job) allocate() {
	s := j.engine.server
	take := func(space int) uint32 {
		page := pick(j.sim.rng, s.free[space]...)
		remove(&s.free[space], page)
		return page
	}
	at := kv.Placement{Slot: take(len(s.pools))}
	for i := range s.pools {
		first, n := j.need(&s.pools[i])
		t := s.pools[i].ID().Table(kv.PageTable{First: first})
		for range n {
			t.Pages = append(t.Pages, take(s.spaces[i]))
		}
		if n > 0 {
			at.Tables = append(at.Tables, t)
		}
	}
	j.onPages(at)
}

// deallocate frees pages, which the next request may use at once.
func (s *server) deallocate(at kv.Placement) {
	for i, space := range s.spaces {
		s.free[space] = append(s.free[space], at.In(s.pools[i].ID()).Pages...)
	}
	s.free[len(s.pools)] = append(s.free[len(s.pools)], at.Slot)
}
