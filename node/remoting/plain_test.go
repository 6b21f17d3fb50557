package remoting

import (
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/internal/base/certs"
	"kvferry/messages"
	"kvferry/node/internal/gate"
)

func TestAPlainConnectionDeliversNothingAfterTheLastPlainMember(t *testing.T) {
	plain, system := gate.NewPlain(t.Context(), zap.NewNop()), NewSystem(nil)
	system.Extensions.Register(gate.Gate{Plain: plain})
	keys := &certs.FromKeys{Keys: func() [][]byte { return [][]byte{[]byte("0123456789abcdef")} }}
	server, err := Start(system, Config{Bind: "127.0.0.1:0", TLSSource: keys}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	got := make(chan *messages.Ping, 2)
	target, _ := system.Root.SpawnNamed(actor.PropsFromFunc(func(c actor.Context) {
		if ping, ok := c.Message().(*messages.Ping); ok {
			got <- ping
		}
	}), "kvferry/peers/x")
	defer system.Root.Stop(target)

	stranger := NewSystem(nil)
	client, err := Start(stranger, Config{Bind: "127.0.0.1:0"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	plain.Add("member:1", "member")
	stranger.Root.Send(actor.NewPID(target.Address, target.Id), &messages.Ping{})
	select {
	case <-got:
	case <-time.After(30 * time.Second):
		t.Fatal("no plain message arrives while a member needs them")
	}
	plain.Remove("member:1")
	stranger.Root.Send(actor.NewPID(target.Address, target.Id), &messages.Ping{})
	select {
	case <-got:
		t.Error("a plain message arrived afterwards")
	case <-time.After(300 * time.Millisecond):
	}
}
