package actors

import (
	"sync"

	"github.com/asynkron/protoactor-go/actor"
)

// newMailbox wraps the runtime's mailbox to avoid a race. The runtime registers a named actor before its
// mailbox has a dispatcher. A message sent in between would panic in the sender, and the mailbox would
// never run.
func newMailbox() actor.Mailbox { return &mailbox{Mailbox: actor.Unbounded()()} }

// mailbox buffers user messages until the runtime has started it.
type mailbox struct {
	actor.Mailbox

	mu      sync.Mutex
	started bool
	early   []any
}

// PostUserMessage implements actor.Mailbox.
func (m *mailbox) PostUserMessage(message any) {
	m.mu.Lock()
	if !m.started {
		m.early = append(m.early, message)
		m.mu.Unlock()
		return
	}
	m.mu.Unlock()
	m.Mailbox.PostUserMessage(message)
}

// Start implements actor.Mailbox. The runtime has already posted Started.
func (m *mailbox) Start() {
	m.Mailbox.Start()
	m.mu.Lock()
	for len(m.early) > 0 { // buffered messages go first
		early := m.early
		m.early = nil
		m.mu.Unlock()
		for _, message := range early { // this may run the actor, which may send to itself
			m.Mailbox.PostUserMessage(message)
		}
		m.mu.Lock()
	}
	m.started = true
	m.mu.Unlock()
}
