package remoting

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/remote"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"kvferry/messages"
)

// frames is a fake stream of encoded frames from a peer.
type frames struct {
	grpc.ServerStream
	left [][]byte
}

func (f *frames) RecvMsg(m any) error {
	if len(f.left) == 0 {
		return io.EOF
	}
	b := f.left[0]
	f.left = f.left[1:]
	return counting{encoding.GetCodecV2("proto")}.Unmarshal(mem.BufferSlice{mem.SliceBuffer(b)}, m)
}

func guard(sent ...[]byte) *guarded {
	return &guarded{ServerStream: &frames{left: sent}, firewall: &firewall{prefix: "kvferry/peers/", max: 256 << 10, log: zap.NewNop()}}
}

func frame(t testing.TB, m *remote.RemoteMessage) []byte {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func connect(address string) *remote.RemoteMessage {
	return &remote.RemoteMessage{MessageType: &remote.RemoteMessage_ConnectRequest{ConnectRequest: &remote.ConnectRequest{
		ConnectionType: &remote.ConnectRequest_ServerConnection{ServerConnection: &remote.ServerConnection{SystemId: "s", Address: address}},
	}}}
}

// batchOf returns a batch of n envelopes, each with its own target, sender and type entry.
func batchOf(n int, typeName string) *remote.RemoteMessage {
	data, _ := proto.Marshal(&messages.Envelope{Number: 1})
	b := &remote.MessageBatch{}
	for i := range int32(n) {
		b.TypeNames = append(b.TypeNames, typeName)
		b.Targets = append(b.Targets, &actor.PID{Address: "here:1", Id: "kvferry/peers/x", RequestId: 1})
		b.Senders = append(b.Senders, &actor.PID{Address: "there:1", Id: "kvferry/peers/y", RequestId: 1})
		b.Envelopes = append(b.Envelopes, &remote.MessageEnvelope{
			TypeId: i, Target: i, Sender: i + 1, MessageData: data, TargetRequestId: 1, SenderRequestId: 1, SerializerId: 0,
		})
	}
	return &remote.RemoteMessage{MessageType: &remote.RemoteMessage_MessageBatch{MessageBatch: b}}
}

// The largest legitimate frame is accepted. A frame with too many empty fields is refused before they are
// allocated.
func TestAFrameWithTooManyFieldsIsRefused(t *testing.T) {
	const ours = "kvferry.v1.Envelope"
	var m remote.RemoteMessage
	g := guard(frame(t, connect("there:1")), frame(t, batchOf(batch, ours)))
	for range 2 {
		if err := g.RecvMsg(&m); err != nil {
			t.Fatal(err)
		}
	}
	if n := len(m.GetMessageBatch().GetEnvelopes()); n != batch {
		t.Errorf("%d of %d envelopes passed", n, batch)
	}
	for name, b := range map[string]*remote.MessageBatch{
		"envelopes": {Envelopes: make([]*remote.MessageEnvelope, fieldsMost)},
		"targets":   {Targets: make([]*actor.PID, fieldsMost)},
		"names":     {TypeNames: make([]string, fieldsMost)},
	} {
		for i := range b.Envelopes {
			b.Envelopes[i] = &remote.MessageEnvelope{}
		}
		for i := range b.Targets {
			b.Targets[i] = &actor.PID{}
		}
		bomb := frame(t, &remote.RemoteMessage{MessageType: &remote.RemoteMessage_MessageBatch{MessageBatch: b}})
		if err := guard(bomb).RecvMsg(&m); err == nil || !strings.Contains(err.Error(), "fields") {
			t.Errorf("%s: got %v, want an error about too many fields", name, err)
		}
	}
}

// Invalid messages end their stream, but messages from a later version do not.
func TestAPeerThatSendsGarbageIsCutOff(t *testing.T) {
	for typeName, cut := range map[string]bool{"kvferry.v1.OfALaterVersion": false, "actor.Stop": true, "": true} {
		sent := [][]byte{frame(t, connect("there:1"))}
		for range 10 {
			sent = append(sent, frame(t, batchOf(batch, typeName)))
		}
		g, passed := guard(sent...), 0
		var err error
		for err == nil {
			var m remote.RemoteMessage
			err = g.RecvMsg(&m)
			passed += len(m.GetMessageBatch().GetEnvelopes())
		}
		if ended := !errors.Is(err, io.EOF); ended != cut || !cut && passed > 0 {
			t.Errorf("%q: ended with %v and %d passed, want cut off %v", typeName, err, passed, cut)
		}
	}
}

// FuzzFrames feeds arbitrary bytes to a stream. Each accepted message must address a peer actor, have a
// KVFerry or actor type, and be within the size limit.
func FuzzFrames(f *testing.F) {
	f.Add(frame(f, batchOf(2, "kvferry.v1.Envelope")))
	f.Add(frame(f, batchOf(1, "actor.Watch")))
	f.Add(frame(f, connect("")))
	f.Fuzz(func(t *testing.T, b []byte) {
		g := guard(frame(t, connect("there:1")), b, b)
		for {
			var m remote.RemoteMessage
			if err := g.RecvMsg(&m); err != nil {
				return
			}
			batch := m.GetMessageBatch()
			for _, e := range batch.GetEnvelopes() {
				name := batch.GetTypeNames()[e.GetTypeId()]
				if !strings.HasPrefix(batch.GetTargets()[e.GetTarget()].GetId(), "kvferry/peers/") || len(e.GetMessageData()) > 256<<10 ||
					!strings.HasPrefix(name, messagePackage) && !strings.HasPrefix(name, "actor.") {
					t.Fatalf("passed: %v", e)
				}
			}
		}
	})
}
