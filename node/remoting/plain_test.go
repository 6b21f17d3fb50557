package remoting

import (
	"sync"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/remote"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"kvferry/internal/certs"
	"kvferry/messages"
	"kvferry/node/internal/gate"
)

var plainMember, securedMember = messages.Node{Name: "plain", Incarnation: 1}, messages.Node{Name: "secured", Incarnation: 2}

func senderOf(_ string, data []byte) string {
	var e messages.Envelope
	_ = proto.Unmarshal(data, &e)
	return e.GetFrom().Node().String()
}

func TestAPlainConnectionSpeaksOnlyForAPlainMember(t *testing.T) {
	const listed, unlisted = "member:1", "stranger:1"
	plain := gate.NewPlain(t.Context(), zap.NewNop(), senderOf)
	plain.Add(listed, plainMember.String())
	from := func(n messages.Node) proto.Message { return &messages.Envelope{From: n.Ref()} }
	for name, c := range map[string]struct {
		address  string
		message  proto.Message
		admitted bool // from a plain connection. All are admitted from one that proves the key
	}{
		"its own name":            {listed, from(plainMember), true},
		"its query":               {listed, &messages.Envelope{From: plainMember.Ref(), Query: &messages.QueryPart{}}, true},
		"its watch":               {listed, &actor.Watch{Watcher: actor.NewPID(listed, "x")}, true},
		"its actor's end":         {listed, &actor.Terminated{Who: actor.NewPID(listed, "x")}, true},
		"another member's name":   {listed, from(securedMember), false},
		"another incarnation":     {listed, from(messages.Node{Name: plainMember.Name, Incarnation: 9}), false},
		"no name":                 {unlisted, &messages.Envelope{}, false},
		"its name from elsewhere": {unlisted, from(plainMember), false},
		"a watch from elsewhere":  {unlisted, &actor.Watch{Watcher: actor.NewPID(unlisted, "x")}, false},
		"an end from elsewhere":   {unlisted, &actor.Terminated{Who: actor.NewPID(unlisted, "x")}, false},
	} {
		data, err := proto.Marshal(c.message)
		if err != nil {
			t.Fatal(err)
		}
		for _, isUnproven := range []bool{true, false} {
			wall := &firewall{prefix: "peers/", max: 1 << 10, log: zap.NewNop(), gate: gate.Gate{Plain: plain}}
			g := guarded{firewall: wall, peer: c.address, isUnproven: isUnproven}
			batch := &remote.MessageBatch{
				TypeNames: []string{string(proto.MessageName(c.message))}, Targets: []*actor.PID{{Id: "peers/x"}},
				Envelopes: []*remote.MessageEnvelope{{MessageData: data}},
			}
			g.filter(batch)
			if got, want := len(batch.Envelopes) == 1, c.admitted || !isUnproven; got != want || g.refused > 0 {
				t.Errorf("%s, unproven %v: got admitted %v and %d refusals that end a connection, want %v and none", name, isUnproven, got, g.refused, want)
			}
		}
	}
}

func TestAPlainConnectionCountsOnlyForAListedMember(t *testing.T) {
	plain, system := gate.NewPlain(t.Context(), zap.NewNop(), senderOf), NewSystem(nil)
	system.Extensions.Register(gate.Gate{Plain: plain})
	keys := &certs.FromKeys{Keys: func() [][]byte { return [][]byte{[]byte("0123456789abcdef")} }}
	server, err := Start(system, Config{Bind: "127.0.0.1:0", TLSSource: keys}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	got := make(chan *messages.Envelope, 2)
	target, _ := system.Root.SpawnNamed(actor.PropsFromFunc(func(c actor.Context) {
		if envelope, ok := c.Message().(*messages.Envelope); ok {
			got <- envelope
		}
	}), "kvferry/peers/x")
	defer system.Root.Stop(target)

	member := NewSystem(nil)
	client, err := Start(member, Config{Bind: "127.0.0.1:0"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	plain.Add(client.Address(), plainMember.String())

	var connected sync.Map
	system.EventStream.Subscribe(func(event any) {
		if e, ok := event.(*remote.EndpointConnectedEvent); ok {
			connected.Store(e.Address, true)
		}
	})
	strange := NewSystem(nil)
	stranger, err := Start(strange, Config{Bind: "127.0.0.1:0"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer stranger.Close()
	strange.Root.Send(actor.NewPID(target.Address, target.Id), &messages.Envelope{From: securedMember.Ref()})
	for server.firewall.dropped.Load() == 0 {
		time.Sleep(time.Millisecond)
	}
	if _, isTold := connected.Load(stranger.Address()); isTold {
		t.Error("a plain connection counts as one from an address that no plain member has")
	}

	member.Root.Send(actor.NewPID(target.Address, target.Id), &messages.Envelope{From: plainMember.Ref()})
	select {
	case <-got:
	case <-time.After(30 * time.Second):
		t.Fatal("no plain message arrives while a member needs them")
	}
	plain.Remove(client.Address())
	member.Root.Send(actor.NewPID(target.Address, target.Id), &messages.Envelope{From: plainMember.Ref()})
	select {
	case <-got:
		t.Error("a plain message arrived afterwards")
	case <-time.After(300 * time.Millisecond):
	}
}
