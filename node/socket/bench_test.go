package socket_test

import (
	"path/filepath"
	"testing"
	"time"

	"go.uber.org/zap"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/node/socket"
	"kvferry/node/socket/client"
)

// BenchmarkCallAndNotification measures one round trip, which is the latency that the socket adds to a room.
func BenchmarkCallAndNotification(b *testing.B) {
	h := newHost()
	path := filepath.Join(b.TempDir(), "engines")
	s, err := socket.Listen(path, socket.NoGroup, h, zap.NewNop())
	if err != nil {
		b.Fatal(err)
	}
	a := decodeEngine(b)
	notifications := make(chan engine.Notice, 1)
	a.Tell = func(w engine.Notice) { notifications <- w }
	c, err := client.Dial(b.Context(), path, a)
	if err != nil {
		b.Fatal(err)
	}
	e := <-h.engines
	go func() {
		for call := range e.calls {
			e.notify(engine.Complete{Handle: call.(engine.Receive).Handle})
		}
	}()
	r := engine.Receive{
		Room: 5, Prefill: engine.Prefill{DP: -1}, Length: 40, Hash: "h", Limit: time.Minute,
		Pages: []kv.PoolTable{pages(0, 0, 1, 2, 3), pages(128, 0, 1, 2, 3)},
	}
	for b.Loop() {
		r.Handle++
		if err := c.Send(r); err != nil {
			b.Fatal(err)
		}
		<-notifications
	}
	c.Close()
	<-e.detached
	e.quiet()
	close(e.calls)
	if err := s.Close(b.Context()); err != nil {
		b.Fatal(err)
	}
}
