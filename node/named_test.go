package node

import (
	"context"
	"testing"
	"time"

	decide "kvferry/engine"
	"kvferry/messages"
)

func TestOwnPagesPairWithEnginesAtSockets(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	from := startOwn(t, "from", messages.Role_ROLE_PREFILL, ownDeployment(3))
	to := startOwn(t, "to", messages.Role_ROLE_DECODE, ownDeployment(3), from.gossip)
	config := EngineConfig{Deployment: new(ownDeployment(3)), OwnPages: &OwnPages{MetaBytes: 8, Hashes: true, Addresses: []string{"host:80"}}}
	d, err := StartDecode(ctx, Config{Bind: "127.0.0.1:0", Join: []string{from.gossip}}, config)
	check(err)
	defer d.Node().Close(ctx)
	p, err := d.Node().AttachPrefill(ctx, config)
	check(err)

	// One token travels from a socket engine through this process to another socket engine.
	copy(from.memory.Bytes(), "token")
	check(from.Send(decide.Open{Handle: 1, Room: 1, Length: 1, Hash: "h", Limit: time.Minute}))
	check(from.Send(decide.Chunk{Handle: 1, Tokens: 1, Pages: table(0, 0), Last: true, Value: "by value"}))
	check(to.Send(decide.Receive{Handle: 1, Room: 2, Prefill: decide.Prefill{Address: "host:80"}, Length: 1, Pages: table(0, 0), Hash: "h", Limit: time.Minute}))
	_, err = d.Transfer(ctx, ReceiveRequest{Room: 1, Length: 1, Hash: "h", Place: Place(9)}, func(ctx context.Context, c *Cache) error {
		_, err := p.Transfer(ctx, SendRequest{Room: 2, Tokens: 1, Hash: "h", Place: Place(5)}, func(_ context.Context, s *Source) error {
			token := make([]byte, 5)
			check(c.ReadToken(0, token))
			copy(s.Meta(), c.Meta())
			return s.WriteToken(0, token)
		})
		return err
	})
	check(err)
	if w, _ := to.next(t).(decide.Complete); w.Value != "by value" || string(to.memory.Bytes()[:5]) != "token" {
		t.Errorf("got %+v and %q", w, to.memory.Bytes()[:5])
	}
}
