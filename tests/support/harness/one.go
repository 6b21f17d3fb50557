package harness

import (
	"time"

	"kvferry/kv"
	"kvferry/node"
)

// One is a cluster of two nodes: A has the prefill engine P, and B the decode engine D.
type One struct {
	w                           *Cluster
	A, B                        *Member
	P, D                        *Engine
	PrefillLayout, DecodeLayout *kv.Instance
}

// NewOne starts the nodes and waits until their engines are paired. Prefill has 64 pages of 16
// tokens, decode 128 pages of 8: 1024 tokens each.
func NewOne(w *Cluster) *One {
	o := &One{w: w, A: w.Start("a", "10.0.0.1"), B: w.Start("b", "10.0.0.2")}
	o.PrefillLayout = Layout(w.T, SmallModel(), 1, 1, 16, kv.NHD, 64)
	o.DecodeLayout = Layout(w.T, SmallModel(), 1, 1, 8, kv.HND, 128)
	o.P = w.Attach(o.A, "p", o.PrefillLayout, kv.Rank{}, true)
	o.D = w.Attach(o.B, "d", o.DecodeLayout, kv.Rank{}, false)
	for _, m := range []*Member{o.A, o.B} {
		if err := m.WaitPaired(w.Ctx(30*time.Second), "p", "d"); err != nil {
			w.T.Fatal(err)
		}
	}
	return o
}

// Open opens the prefill side of a room.
func (o *One) Open(room uint64, tokens uint64) Send {
	o.w.T.Helper()
	s, err := o.P.Open(o.w.Ctx(10*time.Minute), node.SendRequest{Room: room, Tokens: tokens})
	if err != nil {
		o.w.T.Fatal(err)
	}
	return s
}

// Recv opens the decode side of a room.
func (o *One) Recv(room uint64, length uint64) Receive {
	o.w.T.Helper()
	r, err := o.D.Receive(o.w.Ctx(10*time.Minute), node.ReceiveRequest{Room: room, Prefill: "p", Length: length})
	if err != nil {
		o.w.T.Fatal(err)
	}
	return r
}
