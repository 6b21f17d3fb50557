package mem

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"kvferry/transport/rdma"
)

// ErrInjected is the error of every failure that Faults injects, except that FaultsConfig.Full
// makes Post return rdma.ErrFull.
var ErrInjected = errors.New("mem: injected fault")

// FaultsConfig selects the faults to inject. Its functions run on the goroutine that calls Poll
// or Post. A nil function injects nothing.
type FaultsConfig struct {
	// Lose reports whether a landed write should complete as Unknown.
	Lose func(rdma.Completed) bool

	// Full reports whether Post should return ErrFull although the window is not full. It is
	// called only while the session has a write in flight, because the caller retries after a
	// completion.
	Full func(rdma.SessionID) bool

	// Delay returns how long to hold back the events of one Poll.
	Delay func() time.Duration
}

// Faults wraps a provider and injects faults that a real network could cause.
type Faults struct {
	rdma.Provider
	config FaultsConfig

	mu       sync.Mutex
	up       map[string]rdma.SessionID // by peer
	inFlight map[rdma.SessionID]int
	fences   *rdma.Fences
	lost     *rdma.Tags              // only the writes whose completion was replaced by Unknown
	breaking map[rdma.SessionID]bool // fenced by Cut; their Fenced becomes Disconnected
	cut      map[string]bool         // by peer
}

// NewFaults wraps a provider that has not been used yet.
func NewFaults(p rdma.Provider, c FaultsConfig) *Faults {
	fences := rdma.NewFences()
	return &Faults{
		Provider: p, config: c,
		up: map[string]rdma.SessionID{}, inFlight: map[rdma.SessionID]int{}, fences: fences, lost: rdma.NewTags(fences),
		breaking: map[rdma.SessionID]bool{}, cut: map[string]bool{},
	}
}

// Cut disconnects a peer, and makes Connect to it fail until Heal.
func (f *Faults) Cut(peer string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.cut[peer] = true
	if s, ok := f.up[peer]; ok {
		f.disconnectLocked(s)
	}
}

func (f *Faults) disconnectLocked(s rdma.SessionID) {
	delete(f.up, s.Peer)
	f.breaking[s] = true
	f.Provider.Fence(s)
}

// Heal undoes Cut.
func (f *Faults) Heal(peer string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.cut, peer)
}

// Connect returns ErrInjected while the peer is cut off, and otherwise calls the provider.
func (f *Faults) Connect(c rdma.Connection) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.cut[c.Session.Peer] {
		return ErrInjected
	}
	return f.Provider.Connect(c)
}

// Post calls the provider, unless it injects ErrFull.
func (f *Faults) Post(s rdma.SessionID, ws []*rdma.Write) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.up[s.Peer] != s {
		return rdma.ErrNotConnected
	}
	if f.inFlight[s] > 0 && f.config.Full != nil && f.config.Full(s) {
		return rdma.ErrFull
	}
	err := f.Provider.Post(s, ws)
	if err == nil {
		f.inFlight[s] += len(ws)
	}
	return err
}

// Poll returns the provider's events with faults injected.
func (f *Faults) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	n, err := f.Provider.Poll(ctx, evs)
	if n > 0 && f.config.Delay != nil {
		if d := f.config.Delay(); d > 0 {
			select {
			case <-time.After(d):
			case <-ctx.Done(): // still deliver the events
			}
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for i, ev := range evs[:n] {
		evs[i] = f.inject(ev)
	}
	return n, err
}

func (f *Faults) inject(ev rdma.Event) rdma.Event {
	switch ev := ev.(type) {
	case rdma.Connected:
		f.up[ev.Session.Peer] = ev.Session
		if f.cut[ev.Session.Peer] {
			f.disconnectLocked(ev.Session)
		}
	case rdma.Disconnected:
		f.forget(ev.Session)
	case rdma.Fenced:
		f.forget(ev.Session)
		if f.breaking[ev.Session] {
			delete(f.breaking, ev.Session)
			return rdma.Disconnected{Session: ev.Session, Err: ErrInjected}
		}
		f.fences.End(ev.Session)
		f.lost.Fenced()
	case rdma.Completed:
		f.inFlight[ev.Session]--
		if ev.Outcome == rdma.Landed && f.config.Lose != nil && f.config.Lose(ev) {
			f.lost.Posted(ev.Tag)
			f.lost.Completed(ev.Tag, ev.Session, rdma.Unknown)
			ev.Outcome, ev.Err, ev.Arrivals = rdma.Unknown, ErrInjected, nil
			return ev
		}
	case rdma.Quiesced:
		lost, _ := f.lost.Quiesce(ev.Tag)
		for _, s := range lost.Unknown {
			if !slices.Contains(ev.Unknown, s) {
				ev.Unknown = append(ev.Unknown, s)
			}
		}
		return ev
	}
	return ev
}

func (f *Faults) forget(s rdma.SessionID) {
	if f.up[s.Peer] == s {
		delete(f.up, s.Peer)
	}
	delete(f.inFlight, s)
}
