package remoting

import (
	"io"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/remote"
)

// inbox serves the framework's Remoting service. It relies on the firewall, which has checked the indices
// and the type of each envelope. The service's diagnostic methods stay unimplemented.
type inbox struct {
	remote.UnimplementedRemotingServer
	system   *actor.ActorSystem
	outgoing *outgoing // holds the watches
}

// Receive handles the frames of one peer, in order.
func (in *inbox) Receive(s remote.Remoting_ReceiveServer) error {
	for {
		frame, err := s.Recv()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if request := frame.GetConnectRequest(); request != nil {
			if address := request.GetServerConnection().GetAddress(); address != "" { // the firewall removes one that it doubts
				in.outgoing.onConnected(address)
			}
			answer := &remote.RemoteMessage_ConnectResponse{ConnectResponse: &remote.ConnectResponse{MemberId: in.system.ID}}
			if err := s.Send(&remote.RemoteMessage{MessageType: answer}); err != nil {
				return err
			}
		}
		for _, e := range frame.GetMessageBatch().GetEnvelopes() {
			if err := in.deliver(frame.GetMessageBatch(), e); err != nil {
				return err
			}
		}
	}
}

// deliver passes a message to a local actor. It ignores the address of the target, so that a peer cannot
// use this node as a relay.
func (in *inbox) deliver(b *remote.MessageBatch, e *remote.MessageEnvelope) error {
	message, err := remote.Deserialize(e.MessageData, b.TypeNames[e.TypeId], e.SerializerId)
	if err != nil {
		return err
	}
	to := &actor.PID{Address: in.system.Address(), Id: b.Targets[e.Target].Id, RequestId: e.TargetRequestId}
	switch m := message.(type) {
	case *actor.Terminated:
		in.outgoing.onStopped(watch{to.Id, m.Who.Id}, m.Who.Address)
	case *actor.Watch, *actor.Unwatch:
		p, _ := in.system.ProcessRegistry.GetLocal(to.Id) // for a missing actor, a process that answers Terminated
		p.SendSystemMessage(to, m)
	default:
		in.system.Root.Send(to, wrap(m, at(b.Senders, e.Sender-1), e))
	}
	return nil
}

// wrap adds the sender and the header to a message, if it has either.
func wrap(message any, sender *actor.PID, e *remote.MessageEnvelope) any {
	if sender == nil && e.MessageHeader == nil {
		return message
	}
	if sender != nil {
		sender = &actor.PID{Address: sender.Address, Id: sender.Id, RequestId: e.SenderRequestId}
	}
	return &actor.MessageEnvelope{Message: message, Sender: sender, Header: e.MessageHeader.GetHeaderData()}
}
