package cli

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	decide "kvferry/internal/engine"
	"kvferry/internal/socket"
	"kvferry/internal/socket/client"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// socketEngine is an engine of this process at the socket of a node.
type socketEngine struct {
	*client.Client
	cache  *cache
	pages  [][]uint32 // of so many rooms, which take turns
	paired chan struct{}

	mu     sync.Mutex
	handle decide.Handle // the last one
	causes map[decide.Handle]string
	ended  map[decide.Handle]chan error
}

// socketTurns is how many rooms' pages take turns: as many as are open at prefill.
const socketTurns = 2

// attachSocketEngine attaches an engine with the same cache as the one inside of the node,
// but for metadata rows, which it does not need.
func attachSocketEngine(ctx context.Context, p *roomsPlay, role string) (*socketEngine, error) {
	d := *p.deployment
	d.MetaRows, d.MetaRowBytes = 0, 0
	layout, reasons := d.Instance(p.pages)
	if len(reasons) > 0 {
		return nil, reasons[0]
	}
	memory, err := rdma.NewMemory("socket-"+role, layout.Engines[0].RegionBytes[0])
	if err != nil {
		return nil, err
	}
	e := &socketEngine{
		cache:  &cache{instance: layout, regions: [][]byte{memory.Bytes()}},
		paired: make(chan struct{}), causes: map[decide.Handle]string{}, ended: map[decide.Handle]chan error{},
	}
	step := uint32(1)
	if p.scatter { // as inside of the nodes
		step = 2
	}
	n := uint32((p.tokens + uint64(d.PageTokens) - 1) / uint64(d.PageTokens))
	for turn := range uint32(socketTurns) {
		pages := make([]uint32, n)
		for i := range pages {
			pages[i] = (turn*n + uint32(i)) * step
		}
		e.pages = append(e.pages, pages)
	}
	a := client.Attach{
		Attachment: socket.Attachment{
			Software: "kvferry bench", Role: messages.Role_ROLE_PREFILL, Instance: "socket-" + role, Layout: layout, Memory: []*rdma.Memory{memory},
		},
		Tell: e.tell,
	}
	if role == "decode" {
		a.Role = messages.Role_ROLE_DECODE
	}
	e.Client, err = client.Dial(ctx, filepath.Join(p.sockets, role), a)
	return e, err
}

// tell hears the node.
func (e *socketEngine) tell(w decide.Word) {
	e.mu.Lock()
	defer e.mu.Unlock()
	switch w := w.(type) {
	case decide.Pair:
		if w.Ready && w.Prefill == "socket-prefill" && w.Decode == "socket-decode" && e.paired != nil {
			close(e.paired)
			e.paired = nil
		}
	case decide.Failed:
		e.causes[w.Handle] = w.Cause.GetText()
	case decide.Complete:
		e.endLocked(w.Handle, nil)
	case decide.Quiet:
		e.endLocked(w.Handle, errors.New(e.causes[w.Handle]))
	}
}

func (e *socketEngine) endLocked(h decide.Handle, err error) {
	e.ended[h] <- err
	delete(e.ended, h)
	delete(e.causes, h)
}

func (e *socketEngine) waitPaired(ctx context.Context) error {
	e.mu.Lock()
	paired := e.paired
	e.mu.Unlock()
	if paired == nil {
		return nil
	}
	select {
	case <-paired:
		return nil
	case <-e.Done():
		return fmt.Errorf("the node ended the connection: %w", e.Err())
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// room is a room that this engine has begun, and how it ends.
func (e *socketEngine) room() (decide.Handle, <-chan error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.handle++
	ended := make(chan error, 1)
	e.ended[e.handle] = ended
	return e.handle, ended
}

func (e *socketEngine) wait(ctx context.Context, ended <-chan error) error {
	select {
	case err := <-ended:
		return err
	case <-e.Done():
		return fmt.Errorf("the node ended the connection: %w", e.Err())
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// at returns the pages that a room has.
func (e *socketEngine) at(room uint64) kv.Placement {
	return kv.AllTokens(kv.PageTable{Pages: e.pages[room%socketTurns]}, 0)
}

// playSocketRooms moves rooms from one engine to the other, one after another, and returns the
// first number that was not used.
func playSocketRooms(ctx context.Context, source, target *socketEngine, first, tokens uint64, o roomsOrder) (roomFigures, uint64, error) {
	over, end := context.WithCancelCause(ctx)
	defer end(nil)
	var (
		senders      sync.WaitGroup
		opened       atomic.Uint64
		failed       = failure{end: end}
		all          []sample
		began, until = time.Now(), first
	)
	opened.Store(first)
	for range socketTurns { // prefill is a room ahead, as in bench rooms
		senders.Go(func() {
			for over.Err() == nil {
				room := opened.Add(1) - 1
				if err := source.send(ctx, over, room, tokens, o.Check); err != nil {
					failed.set(fmt.Errorf("room %d at the socket: prefill: %w", room, err))
				}
			}
		})
	}
	stop := began.Add(o.Duration)
	for ; over.Err() == nil && (until == first || time.Now().Before(stop)); until++ {
		s, err := target.receive(over, until, tokens, o.Check)
		if err != nil {
			failed.set(fmt.Errorf("room %d at the socket: %w", until, err))
			break
		}
		all = append(all, s)
	}
	failed.set(errRoundOver)
	senders.Wait()
	if !errors.Is(failed.err, errRoundOver) {
		return roomFigures{}, 0, failed.err
	}
	return roomFiguresOf(all, began, stop), opened.Load(), nil
}

// send opens a room, says that it is computed, and waits for its end. When over is done nobody
// asks for it any more, and it is given up.
func (e *socketEngine) send(ctx, over context.Context, room, tokens uint64, check bool) error {
	at := e.at(room)
	if check {
		e.cache.fill(room, &at, 0, tokens)
	}
	h, ended := e.room()
	_ = e.Say(decide.Open{Handle: h, Room: room, Length: tokens, Limit: roomsPatience}) // wait says if it has ended
	_ = e.Say(decide.Chunk{Handle: h, Tokens: tokens, Pages: at.Tables, Last: true})
	err := e.wait(over, ended)
	if !errors.Is(err, errRoundOver) {
		return err
	}
	_ = e.Say(decide.Abort{Handle: h, Reason: errRoundOver.Error()})
	_ = e.wait(ctx, ended) // how does not matter: it may have completed
	return nil
}

func (e *socketEngine) receive(ctx context.Context, room, tokens uint64, check bool) (sample, error) {
	at := e.at(room)
	h, ended := e.room()
	began := time.Now()
	_ = e.Say(decide.Receive{
		Handle: h, Room: room, Prefill: decide.Prefill{Instance: "socket-prefill", DP: -1}, Length: tokens, Pages: at.Tables, Limit: roomsPatience,
	})
	err := e.wait(ctx, ended)
	end := time.Now()
	if err == nil && check {
		var d damage
		if e.cache.check(&d, room, &at, 0, tokens); d.bytes > 0 {
			err = fmt.Errorf("%d bytes are wrong, the first: %s", d.bytes, d.first)
		}
	}
	return sample{end, end.Sub(began)}, err
}
