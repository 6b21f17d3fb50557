package harness

import (
	"cmp"
	"fmt"
	"time"

	"kvferry/kv"
	"kvferry/node"
)

// SendHalf sends half of a room's tokens from the first prefill engine and waits for the result.
func (p *Pair) SendHalf(q Ask) node.Result {
	p.Cluster.T.Helper()
	s, err := p.Prefill[0].Open(p.Cluster.Ctx(time.Minute), node.SendRequest{Room: q.Room, Tokens: q.Length})
	if err != nil {
		return node.Result{Cause: err.Error()}
	}
	defer s.Free()
	s.Chunk(q.Length / 2)
	got, err := s.Wait(p.Cluster.Ctx(10 * time.Minute))
	if err != nil {
		p.Cluster.T.Error(err)
	}
	return got
}

// Pair holds the engines of a prefill instance and one decode engine.
type Pair struct {
	Cluster *Cluster
	Prefill []*Engine
	Decode  *Engine
	Nodes   []*Member
}

// NewPair starts the nodes of a pair and attaches its engines. Prefill has TP 2 on two nodes, and
// token-major pages of 16 tokens. Decode has TP 1, and head-major pages of 8 tokens.
func NewPair(w *Cluster) *Pair {
	p := &Pair{Cluster: w}
	from := Layout(w.T, SmallModel(), 2, 1, 16, kv.NHD, 64)
	to := Layout(w.T, SmallModel(), 1, 1, 8, kv.HND, 128)
	for tp := range 2 {
		m := w.Start(fmt.Sprintf("prefill-%d", tp), fmt.Sprintf("10.0.0.%d", tp+1))
		p.Nodes = append(p.Nodes, m)
		p.Prefill = append(p.Prefill, w.Attach(m, "p", from, kv.Rank{TP: tp}, true))
	}
	m := w.Start("decode-0", "10.0.0.3")
	p.Nodes = append(p.Nodes, m)
	p.Decode = w.Attach(m, "d", to, kv.Rank{}, false)
	return p
}

// Wait waits until every node has paired the two instances.
func (p *Pair) Wait() {
	p.Cluster.T.Helper()
	for _, m := range p.Nodes {
		if m.Down {
			continue
		}
		if err := m.WaitPaired(p.Cluster.Ctx(30*time.Second), "p", "d"); err != nil {
			p.Cluster.T.Fatal(err)
		}
	}
}

// Ask describes the request for one room.
type Ask struct {
	Room    uint64
	Attempt uint32
	Prefix  uint64
	Length  uint64
	Wait    time.Duration
	From    string // the prefill instance; "" is p
}

// Send runs the prefill side on every rank. It opens the room on all ranks first, as ranks in lockstep
// do, and then sends chunks that are not aligned to pages.
func (p *Pair) Send(q Ask) []node.Result {
	results := make([]node.Result, len(p.Prefill))
	sends := make([]Send, len(p.Prefill))
	for i, e := range p.Prefill {
		s, err := e.Open(p.Cluster.Ctx(5*time.Minute), node.SendRequest{Room: q.Room, Attempt: q.Attempt, Tokens: q.Length, Wait: q.Wait})
		if err != nil {
			results[i] = node.Result{Cause: err.Error()}
			continue
		}
		sends[i] = s
	}
	for i, s := range sends {
		for from := uint64(0); s != nil && from < q.Length; {
			to := min(from+21, q.Length)
			p.Prefill[i].Fill(q.Room, s.Place(), from, to)
			s.Chunk(to)
			from = to
		}
	}
	for i, s := range sends {
		if s == nil {
			continue
		}
		var err error
		defer s.Free()
		if results[i], err = s.Wait(p.Cluster.Ctx(10 * time.Minute)); err != nil {
			p.Cluster.T.Errorf("room %d: send: %v", q.Room, err)
		}
	}
	return results
}

// Receive runs the decode side and checks every byte if the room completes.
func (p *Pair) Receive(q Ask) node.Result {
	r, err := p.Decode.Receive(p.Cluster.Ctx(5*time.Minute), node.ReceiveRequest{
		Room: q.Room, Attempt: q.Attempt, Prefill: cmp.Or(q.From, "p"), Prefix: q.Prefix, Length: q.Length, Wait: q.Wait,
	})
	if err != nil {
		return node.Result{Cause: err.Error()}
	}
	result, err := r.Wait(p.Cluster.Ctx(10 * time.Minute))
	if err != nil {
		p.Cluster.T.Errorf("room %d: receive: %v", q.Room, err)
	}
	if result.Complete {
		p.Decode.Check(q.Room, r.Place(), q.Prefix, q.Length)
	}
	r.Free()
	return result
}

// Carry runs both sides of a room, starting one 100 ms before the other.
func (p *Pair) Carry(q Ask, prefillFirst bool) (sent []node.Result, received node.Result) {
	got := make(chan node.Result)
	begin := func() { go func() { got <- p.Receive(q) }() }
	if !prefillFirst {
		begin()
		time.Sleep(100 * time.Millisecond)
		return p.Send(q), <-got
	}
	go func() { time.Sleep(100 * time.Millisecond); begin() }()
	sent = p.Send(q)
	return sent, <-got
}

// SendTo is like Carry but does not wait for the decode side, whose node may die.
func (p *Pair) SendTo(q Ask) ([]node.Result, error) {
	r, err := p.Decode.Receive(p.Cluster.Ctx(time.Minute), node.ReceiveRequest{
		Room: q.Room, Attempt: q.Attempt, Prefill: "p", Prefix: q.Prefix, Length: q.Length, Wait: q.Wait,
	})
	if err == nil {
		defer r.Free()
	}
	return p.Send(q), err
}

// AtRest requires every running engine to have all pages and metadata rows free and no open room.
func (p *Pair) AtRest() {
	p.Cluster.T.Helper()
	time.Sleep(3 * time.Minute) // ended rooms linger to notify peers that have not acknowledged
	for _, e := range append([]*Engine{p.Decode}, p.Prefill...) {
		if e == nil {
			continue
		}
		h, err := e.Holding(p.Cluster.Ctx(time.Second))
		if err != nil {
			continue // its node is gone
		}
		if h.PagesFree != h.PagesTotal || h.RowsFree != h.RowsTotal || h.Rooms != 0 {
			p.Cluster.T.Errorf("not at rest: %+v", h)
		}
	}
}

// Complete requires every result to be complete.
func (p *Pair) Complete(sent []node.Result, received node.Result) {
	p.Cluster.T.Helper()
	for i, s := range sent {
		if !s.Complete {
			p.Cluster.T.Errorf("prefill rank %d: %s", i, s.Cause)
		}
	}
	if !received.Complete {
		p.Cluster.T.Errorf("decode: %s", received.Cause)
	}
}
