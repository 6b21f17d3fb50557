package remoting

import (
	"errors"
	"fmt"
	"slices"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/remote"
	"google.golang.org/protobuf/proto"
)

// letter is an outgoing message.
type letter struct {
	to, sender *actor.PID // sender may be nil
	header     *remote.MessageHeader
	message    any

	typeName string
	data     []byte
}

// encode sets typeName and data. It fails if the encoded message exceeds the given limit, in bytes.
func (l *letter) encode(most int) error {
	m, ok := l.message.(proto.Message)
	if !ok {
		return errors.New("not a protobuf message")
	}
	data, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	if len(data) > most {
		return fmt.Errorf("got %d bytes, want at most %d", len(data), most)
	}
	l.typeName, l.data = string(proto.MessageName(m)), data
	return nil
}

// size returns the bytes that a letter counts for in a queue.
func (l *letter) size() int { return len(l.data) + envelope }

// pack returns the frame for some letters. Envelopes refer to types, targets and senders by index. Senders
// count from 1, because 0 means none.
func pack(letters []letter) *remote.RemoteMessage {
	b := &remote.MessageBatch{Envelopes: make([]*remote.MessageEnvelope, len(letters))}
	for i, l := range letters {
		if !slices.Contains(b.TypeNames, l.typeName) {
			b.TypeNames = append(b.TypeNames, l.typeName)
		}
		e := &remote.MessageEnvelope{
			TypeId: int32(slices.Index(b.TypeNames, l.typeName)), MessageData: l.data, MessageHeader: l.header,
			Target: intern(&b.Targets, l.to), TargetRequestId: l.to.RequestId,
		}
		if l.sender != nil {
			e.Sender, e.SenderRequestId = intern(&b.Senders, l.sender)+1, l.sender.RequestId
		}
		b.Envelopes[i] = e
	}
	return &remote.RemoteMessage{MessageType: &remote.RemoteMessage_MessageBatch{MessageBatch: b}}
}

// intern returns the index of an actor in a table, and adds it if it is missing.
func intern(table *[]*actor.PID, pid *actor.PID) int32 {
	i := slices.IndexFunc(*table, func(p *actor.PID) bool { return p.Id == pid.Id && p.Address == pid.Address })
	if i < 0 {
		i = len(*table)
		*table = append(*table, actor.NewPID(pid.Address, pid.Id))
	}
	return int32(i)
}
