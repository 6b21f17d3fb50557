package socket

import (
	"sync"
	"time"

	"kvferry/engine"
)

// observed accumulates the events of an engine process.
type observed struct {
	mu      sync.Mutex
	changed chan struct{} // closed at the next change

	done   []event // answers to attach and cut, in order
	calls  int     // number of calls sent
	pairs  map[string]bool
	rooms  map[engine.Handle]*roomState
	shared map[string]int // how often each node's process was announced
	gone   map[string]bool
	exited bool // the process has ended
}

// roomState is a room's progress as its engine sees it.
type roomState struct {
	granted, complete, failed, quiet bool
	cause                            string
}

func newObserved() *observed {
	return &observed{
		changed: make(chan struct{}), pairs: map[string]bool{}, rooms: map[engine.Handle]*roomState{},
		shared: map[string]int{}, gone: map[string]bool{},
	}
}

// room returns the state of a room, and creates it if necessary.
func (k *observed) room(h engine.Handle) *roomState {
	if k.rooms[h] == nil {
		k.rooms[h] = &roomState{}
	}
	return k.rooms[h]
}

// forget drops the pairs and announcements of an earlier attachment.
func (k *observed) forget() {
	k.mu.Lock()
	defer k.mu.Unlock()
	clear(k.pairs)
	clear(k.shared)
}

func (k *observed) record(ev event) {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case ev.Exited:
		k.exited = true
	case ev.Done:
		k.done = append(k.done, ev)
	case ev.Called:
		k.calls++
	case ev.Ended:
		k.gone[ev.Shared] = true
	case ev.Shared != "":
		k.shared[ev.Shared]++
	}
	switch w := ev.Notice.(type) {
	case engine.Pair:
		k.pairs[w.Prefill], k.pairs[w.Decode] = w.Ready, w.Ready
	case engine.Granted:
		k.room(w.Handle).granted = true
	case engine.Complete:
		k.room(w.Handle).complete = true
	case engine.Failed:
		k.room(w.Handle).failed, k.room(w.Handle).cause = true, w.Cause.GetText()
	case engine.Quiet:
		k.room(w.Handle).quiet = true
	}
	close(k.changed)
	k.changed = make(chan struct{})
}

// await waits until the engine's events satisfy the given condition.
func (e *engineProcess) await(what string, holds func(k *observed) bool) {
	e.t.Helper()
	deadline := time.After(patience)
	for {
		e.mu.Lock()
		ok, exited, changed := holds(e.observed), e.exited, e.changed
		e.mu.Unlock()
		if ok {
			return
		}
		if exited {
			e.t.Fatalf("%s exited while the test waited for: %s", e.name, what)
		}
		select {
		case <-changed:
		case <-deadline:
			e.t.Fatalf("%s: no %s after %s", e.name, what, patience)
		}
	}
}
