package harness

import (
	"sync"
	"time"

	"kvferry/node"
)

// Instances holds the engines of two paired instances.
type Instances struct {
	Cluster         *Cluster
	Prefill, Decode []*Engine
}

// Carry runs a room on every rank of both instances.
func (o *Instances) Carry(q Ask) (sent, received []node.Result) {
	received = make([]node.Result, len(o.Decode))
	var receivers sync.WaitGroup
	for n, d := range o.Decode {
		receivers.Go(func() { received[n] = (&Pair{Cluster: o.Cluster, Decode: d}).Receive(q) })
	}
	sent = (&Pair{Cluster: o.Cluster, Prefill: o.Prefill}).Send(q)
	receivers.Wait()
	return sent, received
}

// Completes runs a room and requires it to complete on every rank.
func (o *Instances) Completes(q Ask) {
	o.Cluster.T.Helper()
	sent, received := o.Carry(q)
	for n, r := range append(sent, received...) {
		if !r.Complete {
			o.Cluster.T.Errorf("room %d: caller %d: %s", q.Room, n, r.Cause)
		}
	}
}

// AtRest requires that every page of every engine is free again.
func (o *Instances) AtRest() {
	o.Cluster.T.Helper()
	(&Pair{Cluster: o.Cluster, Decode: o.Decode[0], Prefill: o.Prefill}).AtRest()
	for _, d := range o.Decode[1:] {
		if h, err := d.Holding(o.Cluster.Ctx(time.Second)); err == nil && (h.PagesFree != h.PagesTotal || h.Rooms > 0) {
			o.Cluster.T.Errorf("not at rest: %+v", h)
		}
	}
}
