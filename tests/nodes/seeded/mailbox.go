package seeded

import "github.com/asynkron/protoactor-go/actor"

// inline runs a mailbox immediately, on the sender's goroutine.
var inline = actor.NewSynchronizedDispatcher(1 << 30)

// Mailbox feeds the runtime's mailbox one message at a time, so that the loop can run other actors in
// between. If the dispatcher is not a Loop, messages pass straight through. A room's actor has an inline
// dispatcher, so it runs inside its engine's actor, as in a real node.
type Mailbox struct {
	actor.Mailbox

	loop         *Loop // nil if messages pass straight through
	name         string
	system, user []any
	scheduled    bool
}

// NewMailbox is an actor.MailboxProducer.
func NewMailbox() actor.Mailbox { return &Mailbox{Mailbox: actor.Unbounded()()} }

// RegisterHandlers is called by the runtime before the first message.
func (m *Mailbox) RegisterHandlers(to actor.MessageInvoker, d actor.Dispatcher) {
	if loop, ok := d.(*Loop); ok {
		self := to.(actor.Context).Self()
		m.loop, m.name, d = loop, self.Address+"/"+self.Id, inline
	}
	m.Mailbox.RegisterHandlers(to, d)
}

// PostUserMessage queues a user message.
func (m *Mailbox) PostUserMessage(message any) {
	if m.loop == nil {
		m.Mailbox.PostUserMessage(message)
		return
	}
	m.user = append(m.user, message)
	m.schedule()
}

// PostSystemMessage queues a system message, which takes priority over user messages.
func (m *Mailbox) PostSystemMessage(message any) {
	if m.loop == nil {
		m.Mailbox.PostSystemMessage(message)
		return
	}
	m.system = append(m.system, message)
	m.schedule()
}

func (m *Mailbox) schedule() {
	if !m.scheduled && len(m.system)+len(m.user) > 0 {
		m.scheduled = true
		m.loop.schedule(m.name, m.one)
	}
}

// one hands the next message to the runtime's mailbox, which handles the message at once. A suspended
// mailbox keeps user messages until it resumes.
func (m *Mailbox) one() {
	if len(m.system) > 0 {
		next := m.system[0]
		m.system = m.system[1:]
		m.Mailbox.PostSystemMessage(next)
	} else {
		next := m.user[0]
		m.user = m.user[1:]
		m.Mailbox.PostUserMessage(next)
	}
	m.scheduled = false
	m.schedule()
}
