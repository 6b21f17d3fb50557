package verbs

import (
	"bytes"
	"errors"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// swarmWrite copies one source page to one granted page.
type swarmWrite struct {
	*rdma.Write
	grant        int
	source, page uint64
}

// round grants pages to several rooms and writes to them.
func (s *swarm) round() {
	rng := s.rng
	perm := rng.Perm(swarmPages)
	rooms := 1 + rng.IntN(4)
	grants, pages := make([]rdma.GrantID, rooms), make([][]uint64, rooms)
	for r := range rooms {
		n := 1 + rng.IntN(8)
		var rs []rdma.Range
		for range n {
			page := uint64(perm[0])
			perm = perm[1:]
			pages[r] = append(pages[r], page)
			rs = append(rs, rdma.Range{
				Region: s.to.Region, UnitStride: swarmPage, Bytes: swarmPage, Count: [2]uint32{1, 1}, Runs: []rdma.Run{{First: uint32(page), Count: 1, Step: 1}},
			})
		}
		grants[r] = s.Grant(s.B, rs...)
	}
	var ws []swarmWrite
	source := s.from.Memory.Bytes()
	for r := range rooms {
		for _, page := range pages[r] {
			at := uint64(len(ws))
			b := source[at*swarmPage:][:swarmPage]
			for i := range b {
				b[i] = byte(rng.Uint32())%0x50 + 1 // neither canary nor poison
			}
			ws = append(ws, swarmWrite{s.Write(rdma.Tag(r), grants[r], rdmatest.Contiguous(s.from, at*swarmPage, s.to, page*swarmPage, swarmPage)), r, at, page})
		}
	}
	sent := bytes.Clone(source)
	rng.Shuffle(len(ws), func(i, j int) { ws[i], ws[j] = ws[j], ws[i] })

	var posted []*rdma.Write
	taken := map[rdma.WriteID]swarmWrite{}
	for _, x := range ws {
		if s.happens(s.rates.trouble) {
			s.trouble()
		}
		if s.happens(s.rates.quiesce) {
			s.a.Quiesce(rdma.Tag(rng.IntN(rooms)))
		}
		if s.happens(s.rates.revoke) {
			s.b.Revoke(grants[rng.IntN(rooms)])
		}
		err := s.a.Post(s.A.Session(s.number), []*rdma.Write{x.Write})
		if errors.Is(err, rdma.ErrNotConnected) {
			s.up = false
			break
		}
		if err != nil {
			s.t.Fatal(err)
		}
		posted = append(posted, x.Write)
		taken[x.ID] = x
	}
	if s.happens(s.rates.fence) {
		s.b.Fence(s.B.Session(s.number))
		s.up = false
	}
	// The receiver reclaims its pages either before or after the writes have completed.
	visible := make([][]byte, swarmPages) // what a page held when its grant was closed
	takeBack := func() {
		for r := range rooms {
			s.close(grants[r])
			s.f.showOverdue()
			for _, page := range pages[r] {
				b := s.to.Memory.Bytes()[page*swarmPage:][:swarmPage]
				visible[page] = bytes.Clone(b)
				if bytes.IndexByte(b, swarmPoison) >= 0 {
					s.t.Errorf("page %d holds bytes read from the source after the write completed", page)
				}
				for i := range b {
					b[i] = swarmCanary
				}
			}
		}
	}
	early := s.happens(500)
	if early {
		time.Sleep(time.Duration(rng.IntN(15)) * time.Millisecond)
		takeBack()
	}
	landed, expected := make([][]swarmWrite, rooms), make([]map[uint32]uint64, rooms)
	for r := range rooms {
		expected[r] = map[uint32]uint64{}
	}
	for id, c := range s.A.AwaitWrites(posted) {
		x := taken[id]
		b := source[x.source*swarmPage:][:swarmPage]
		if c.Outcome == rdma.Unknown {
			continue // this write's source is not poisoned, so a late read of it goes unnoticed
		}
		for i := range b { // the source has been released
			b[i] = swarmPoison
		}
		if c.Outcome == rdma.Landed {
			landed[x.grant] = append(landed[x.grant], x)
			for _, a := range c.Arrivals {
				expected[x.grant][a.Stripe] += a.Count
			}
		}
	}
	right := func(x swarmWrite, got []byte) {
		if !bytes.Equal(got, sent[x.source*swarmPage:][:swarmPage]) {
			s.t.Errorf("page %d is not what was sent by write %d, which has landed", x.page, x.ID)
		}
	}
	if !early {
		for r := range rooms { // a room's bytes are known to be visible only if all its writes have landed and arrived
			if len(landed[r]) == len(pages[r]) && s.arrived(grants[r], expected[r]) {
				for _, x := range landed[r] {
					right(x, s.to.Memory.Bytes()[x.page*swarmPage:][:swarmPage])
				}
			}
		}
		takeBack()
	}
	for r := range rooms {
		for _, x := range landed[r] {
			right(x, visible[x.page])
		}
	}
	for _, n := range []*rdmatest.Node{s.A, s.B} {
		for _, ev := range n.Seen() {
			if d, ok := ev.(rdma.Disconnected); ok && d.Session == n.Session(s.number) {
				s.up = false
			}
		}
	}
	time.Sleep(s.f.retry * 8) // let late requests land
	if !s.up {
		s.fence()
	}
	for i, b := range s.to.Memory.Bytes() {
		if b != swarmCanary {
			s.t.Fatalf("byte %d, of page %d, was written after its grant was closed", i, i/swarmPage)
		}
	}
}

// happens reports true with a probability of rate per thousand.
func (s *swarm) happens(rate int) bool { return s.rng.IntN(1000) < rate }

// close revokes a grant and waits until it is closed. If the session disconnects first, close
// fences it.
func (s *swarm) close(g rdma.GrantID) {
	s.b.Revoke(g)
	s.B.Await("closed, or disconnected", func(evs []rdma.Event) bool {
		for _, ev := range evs {
			if d, ok := ev.(rdma.Disconnected); ok && d.Session == s.B.Session(s.number) {
				return true
			}
		}
		return revoked(evs, g, true) > 0
	})
	if revoked(s.B.Seen(), g, true) == 0 {
		s.fence()
		s.B.Await("closed", func(evs []rdma.Event) bool { return revoked(evs, g, true) > 0 })
	}
	closed := false
	for _, ev := range s.B.Seen() {
		closed = closed || ev == (rdma.Revoked{Grant: g, Closed: true})
		if a, ok := ev.(rdma.Arrived); ok && a.Grant == g && closed {
			s.t.Errorf("an arrival was reported after grant %s was closed", g)
		}
	}
}

// arrived waits for a grant's expected arrivals. It reports false if the session or the grant
// ends first.
func (s *swarm) arrived(g rdma.GrantID, expected map[uint32]uint64) bool {
	all := true
	s.B.Await("arrivals, or the end", func(evs []rdma.Event) bool {
		got := map[uint32]uint64{}
		for _, ev := range evs {
			switch ev := ev.(type) {
			case rdma.Arrived:
				if ev.Grant == g {
					got[ev.Stripe] += ev.Count
				}
			case rdma.Disconnected:
				all = all && ev.Session != s.B.Session(s.number)
			case rdma.Fenced:
				all = all && ev.Session != s.B.Session(s.number)
			case rdma.Revoked:
				all = all && ev.Grant != g
			}
		}
		done := true
		for stripe, n := range expected {
			done = done && got[stripe] >= n
		}
		return done || !all
	})
	return all
}
