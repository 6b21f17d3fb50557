package remoting

import (
	"fmt"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// gate checks every outgoing message. Close shuts its door and waits for the senders, because the
// framework's shutdown races with them.
type gate struct {
	system *actor.ActorSystem
	door   *door
	max    int // bytes of one message
	log    *zap.Logger
}

// before wraps the framework's resolver for remote PIDs with the gate.
func (g *gate) before(resolve actor.AddressResolver) actor.AddressResolver {
	return func(pid *actor.PID) (actor.Process, bool) {
		p, ok := resolve(pid)
		return gated{p, g}, ok
	}
}

// gated is the process behind one foreign PID.
type gated struct {
	actor.Process
	gate *gate
}

// SendUserMessage sends a protobuf message within the size limit. Any other becomes a dead letter.
func (p gated) SendUserMessage(to *actor.PID, message any) {
	_, content, sender := actor.UnwrapEnvelope(message)
	m, ok := content.(proto.Message)
	if !ok {
		p.refuse(to, content, sender, "not a protobuf message")
		return
	}
	if size := proto.Size(m); size > p.gate.max {
		p.refuse(to, content, sender, fmt.Sprintf("got %d bytes, want at most %d", size, p.gate.max))
		return
	}
	if !p.gate.door.enter() {
		p.dead(to, content, sender)
		return
	}
	defer p.gate.door.leave()
	p.Process.SendUserMessage(to, message)
}

// SendSystemMessage sends the messages of the watch protocol and refuses all others.
func (p gated) SendSystemMessage(to *actor.PID, message any) {
	switch message.(type) {
	case *actor.Watch, *actor.Unwatch, *actor.Terminated:
	default:
		p.refuse(to, message, nil, "only the node of an actor stops it")
		return
	}
	if !p.gate.door.enter() {
		p.dead(to, message, nil)
		return
	}
	defer p.gate.door.leave()
	p.Process.SendSystemMessage(to, message)
}

// Stop is refused.
func (p gated) Stop(to *actor.PID) { p.SendSystemMessage(to, &actor.Stop{}) }

// refuse logs and discards a message that only a bug can have sent.
func (p gated) refuse(to *actor.PID, message any, sender *actor.PID, why string) {
	p.gate.log.Error("message cannot leave the node", zap.String("type", fmt.Sprintf("%T", message)),
		zap.String("to", to.GetAddress()+"/"+to.GetId()), zap.String("why", why))
	p.dead(to, message, sender)
}

func (p gated) dead(to *actor.PID, message any, sender *actor.PID) {
	p.gate.system.EventStream.Publish(&actor.DeadLetterEvent{PID: to, Message: message, Sender: sender})
}
