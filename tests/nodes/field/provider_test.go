package field

import (
	"context"
	"slices"
	"sync"
	"time"

	"kvferry/transport/rdma"
)

// openGrants behaves like real RDMA: writes in flight still land after a revoke, and only a fence stops
// them.
type openGrants struct {
	rdma.Provider

	mu      sync.Mutex
	asked   map[rdma.GrantID]rdma.GrantID // maps a dummy ID to the grant that it stands for
	revoked map[rdma.GrantID]bool         // revoked, but still in force
	next    byte
}

func leaveOpen(p rdma.Provider) rdma.Provider {
	return &openGrants{Provider: p, asked: map[rdma.GrantID]rdma.GrantID{}, revoked: map[rdma.GrantID]bool{}}
}

// Revoke revokes a dummy ID instead, so that the provider answers with its usual timing.
func (o *openGrants) Revoke(id rdma.GrantID) {
	o.mu.Lock()
	o.next++
	other := id
	other[0] ^= 1 + o.next%255
	o.asked[other], o.revoked[id] = id, true
	o.mu.Unlock()
	o.Provider.Revoke(other)
	time.AfterFunc(20*time.Second, func() { o.Provider.Revoke(id) }) // no write is in flight by then
}

// Poll reports revoked grants as still open. A fence closes them, for later generations too.
func (o *openGrants) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	n, err := o.Provider.Poll(ctx, evs)
	o.mu.Lock()
	defer o.mu.Unlock()
	for i, ev := range evs[:n] {
		switch ev := ev.(type) {
		case rdma.Revoked:
			if id, ok := o.asked[ev.Grant]; ok {
				delete(o.asked, ev.Grant)
				evs[i] = rdma.Revoked{Grant: id}
			}
		case rdma.Fenced:
			for id := range o.revoked {
				delete(o.revoked, id)
				o.Provider.Revoke(id)
			}
		}
	}
	return n, err
}

// replayer records its node's writes and lets a test post additional ones.
type replayer struct {
	rdma.Provider

	mu      sync.Mutex
	session rdma.SessionID // session of the last write
	posted  []rdma.Write
	ids     rdma.WriteID
	ends    map[rdma.WriteID]chan rdma.Completed
}

const replayed = rdma.Tag(1) << 62

func newReplayer(p rdma.Provider) *replayer {
	return &replayer{Provider: p, ends: map[rdma.WriteID]chan rdma.Completed{}}
}

func (r *replayer) Post(s rdma.SessionID, ws []*rdma.Write) error {
	r.mu.Lock()
	for _, w := range ws {
		r.posted = append(r.posted, *w)
	}
	r.session = s
	r.mu.Unlock()
	return r.Provider.Post(s, ws)
}

// last returns the most recently posted write.
func (r *replayer) last() rdma.Write {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.posted[len(r.posted)-1]
}

// again posts a write on the session of the last write and waits for its completion.
func (r *replayer) again(w rdma.Write) rdma.Completed {
	r.mu.Lock()
	r.ids++
	w.ID, w.Tag = r.ids, replayed
	end := make(chan rdma.Completed, 1)
	r.ends[w.ID] = end
	at := r.session
	r.mu.Unlock()
	if err := r.Provider.Post(at, []*rdma.Write{&w}); err != nil {
		return rdma.Completed{Err: err}
	}
	return <-end
}

// Poll hides the completions of replayed writes from the node.
func (r *replayer) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	for {
		n, err := r.Provider.Poll(ctx, evs)
		left := slices.DeleteFunc(evs[:n], func(ev rdma.Event) bool {
			c, ok := ev.(rdma.Completed)
			if !ok || c.Tag != replayed {
				return false
			}
			r.mu.Lock()
			defer r.mu.Unlock()
			r.ends[c.ID] <- c
			return true
		})
		if len(left) > 0 || err != nil {
			return len(left), err
		}
	}
}
