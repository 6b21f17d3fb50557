package bench

import (
	"context"
	"time"
	"unsafe"

	"kvferry/cmd/lab/agent"
	"kvferry/transport/rdma/memcopy"
)

// kernels lists the copy methods. The fastest one defines the copy limit.
var kernels = []struct {
	name string
	copy func([]memcopy.Row)
}{
	{"copy", func(rows []memcopy.Row) {
		for i := range rows {
			memcopy.Plain(&rows[i])
		}
	}},
	{"copy+prefetch", func(rows []memcopy.Row) { memcopy.Rows(rows, nil, false) }},
	{"stream+prefetch", func(rows []memcopy.Row) { memcopy.Rows(rows, nil, true) }},
}

// copies returns one subject per kernel. Each copies the layout's rows with one thread, from the
// source to another pool of this process.
func (s *sender) copies(l *layout) (all []*subject, err error) {
	target := s.own
	if s.local != nil {
		target = s.local.pool
	} else if target == nil {
		if target, err = newPool("bench-own", s.config.Pool); err != nil {
			return nil, err
		}
		s.own = target
	}
	for _, k := range kernels {
		c := &copier{layout: l, source: s.source.view, target: target.view, copy: k.copy}
		all = append(all, &subject{name: k.name, run: c.run, pass: l.writes})
	}
	return all, nil
}

// copier cycles through the writes of a layout and copies them with one thread.
type copier struct {
	layout         *layout
	source, target []byte
	copy           func([]memcopy.Row)
	next           int
	rows           [chunkRows]memcopy.Row
}

func (c *copier) run(ctx context.Context, d time.Duration, least int) (Rate, error) {
	cpu, start := agent.CPUTime(), time.Now()
	n := 0
	for ; n < least || time.Since(start) < d; n++ {
		if err := ctx.Err(); err != nil {
			return Rate{}, err
		}
		c.write(c.next)
		c.next = (c.next + 1) % c.layout.writes
	}
	return Rate{Bytes: uint64(n) * c.layout.writeBytes(), Elapsed: time.Since(start), CPU: agent.CPUTime() - cpu}, nil
}

func (c *copier) write(w int) {
	n := 0
	for source, target := range c.layout.rows(w) {
		c.rows[n] = memcopy.Row{Target: unsafe.Pointer(&c.target[target]), Source: unsafe.Pointer(&c.source[source]), Bytes: c.layout.Block}
		n++
		if n == len(c.rows) {
			c.copy(c.rows[:])
			n = 0
		}
	}
	c.copy(c.rows[:n])
}
