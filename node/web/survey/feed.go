package survey

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"kvferry/cluster"
)

// feed keeps one held query open to each member for as long as it has watchers, and merges the answers
// into a value that all watchers share.
type feed[T any] struct {
	node Node
	// poll waits for a member's next result, and reports whether watchers need it at once.
	poll func(ctx context.Context, last result, members int) (next result, urgent bool)
	// merge computes the next value. It runs after urgent results, and at least every holdMost.
	merge func(last T, all []result, urgent bool) T

	mu       sync.Mutex
	watchers int
	latest   *atomic.Pointer[version[T]] // of the current run
	stop     context.CancelFunc
}

// version is one value of a feed. A feed starts with an empty placeholder, for which valid is false.
type version[T any] struct {
	value    T
	valid    bool
	replaced chan struct{}
}

// watch calls send with each value until send fails or ctx ends. A slow watcher skips values.
func (f *feed[T]) watch(ctx context.Context, send func(T) error) error {
	latest := f.subscribe()
	defer f.unsubscribe()
	for {
		v := latest.Load()
		if v.valid {
			if err := send(v.value); err != nil {
				return err
			}
		}
		select {
		case <-v.replaced:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (f *feed[T]) subscribe() *atomic.Pointer[version[T]] {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.watchers++
	if f.watchers == 1 {
		ctx, stop := context.WithCancel(context.Background())
		f.latest, f.stop = new(atomic.Pointer[version[T]]), stop
		f.latest.Store(&version[T]{replaced: make(chan struct{})})
		go f.run(ctx, f.latest)
	}
	return f.latest
}

func (f *feed[T]) unsubscribe() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.watchers--
	if f.watchers == 0 {
		f.stop()
		f.latest = nil
	}
}

// follower polls one member.
type follower struct {
	latest atomic.Pointer[result] // nil until the first poll has ended
	urgent atomic.Bool
	stop   context.CancelFunc
}

func (f *feed[T]) run(ctx context.Context, latest *atomic.Pointer[version[T]]) {
	followers, wake := map[cluster.Member]*follower{}, make(chan struct{}, 1)
	tick := time.NewTicker(holdMost)
	defer tick.Stop()
	for due := false; ; time.Sleep(pace) {
		changed, last := f.node.Changed(), latest.Load()
		all, urgent := f.collect(ctx, followers, wake)
		// The first value waits for all members, so that a pair does not appear broken for a moment.
		if last.valid && (urgent || due) || !last.valid && len(all) == len(followers) {
			latest.Store(&version[T]{f.merge(last.value, all, urgent || !last.valid), true, make(chan struct{})})
			close(last.replaced)
		}
		due = false
		select {
		case <-wake:
		case <-changed:
		case <-tick.C:
			due = true
		case <-ctx.Done():
			return
		}
	}
}

// collect gives each current member a follower, stops the other followers, and returns the latest results.
func (f *feed[T]) collect(ctx context.Context, followers map[cluster.Member]*follower, wake chan<- struct{}) (all []result, urgent bool) {
	members, current := f.node.Members(), map[cluster.Member]bool{}
	for _, m := range members {
		current[m] = true
		if followers[m] == nil {
			followers[m] = f.follow(ctx, m, len(members), wake)
		}
		urgent = followers[m].urgent.Swap(false) || urgent
		if r := followers[m].latest.Load(); r != nil {
			all = append(all, *r)
		}
	}
	for m, w := range followers {
		if !current[m] {
			w.stop()
			delete(followers, m)
			urgent = true
		}
	}
	return all, urgent
}

func (f *feed[T]) follow(ctx context.Context, m cluster.Member, members int, wake chan<- struct{}) *follower {
	w := &follower{}
	ctx, w.stop = context.WithCancel(ctx)
	go func() {
		for last := (result{member: m}); ctx.Err() == nil; {
			next, urgent := f.poll(ctx, last, members)
			if first := w.latest.Swap(&next) == nil; first || urgent {
				w.urgent.Store(true)
				select {
				case wake <- struct{}{}:
				default:
				}
			}
			pause := pace
			if last = next; last.err != nil {
				pause = retryPause
			}
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
		}
	}()
	return w
}
