package socket_test

import (
	"context"
	"net"
	"slices"
	"testing"
	"time"

	"kvferry/engine"
	"kvferry/node/socket"
	"kvferry/node/socket/api"
)

// slowHost attaches an engine when the test lets it. Meanwhile it may be registering the engine's first region.
type slowHost struct {
	*host
	registers bool
	release   chan struct{}
}

func (h slowHost) Attach(ctx context.Context, a *socket.Attachment, notify func(engine.Notice)) (socket.Engine, error) {
	if h.registers {
		a.Memory[0].SetProgress(7)
	}
	<-h.release
	return h.host.Attach(ctx, a, notify)
}

// Only an engine that asks hears of the progress, since others take the first message for the answer. A node that
// waits for something else says nothing.
func TestAnEngineHearsOfTheRegistration(t *testing.T) {
	for name, c := range map[string]struct{ asks, registers bool }{"asks": {true, true}, "does not ask": {false, true}, "waits": {true, false}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := slowHost{newHost(), c.registers, make(chan struct{})}
			path, s := listen(t, h)
			defer closeServer(t, s)
			conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: path})
			if err != nil {
				t.Fatal(err)
			}
			a := prefillEngine(t)
			m := firstMessage(t, a)
			m.GetAttach().Progress, m.GetAttach().Cards = c.asks, []string{"mlx5_3"}
			if err := socket.WriteFrame(conn, m, a.Memory[0].File()); err != nil {
				t.Fatal(err)
			}
			reader, got := socket.NewFrameReader(conn, socket.NotificationBytesMax), &api.ToEngine{}
			read := func() {
				if _, err := reader.Read(got, 0); err != nil {
					t.Fatal(err)
				}
			}
			if c.asks && c.registers {
				read()
				if r := got.GetRegistering(); r.GetDone() != 7 || r.GetTotal() != a.Memory[0].Len() {
					t.Errorf("got %v, want 7 of %d bytes", got, a.Memory[0].Len())
				}
			} else {
				time.Sleep(socket.ProgressEvery * 5 / 4)
			}
			close(h.release)
			read()
			for c.asks && c.registers && got.GetRegistering() != nil {
				read()
			}
			e := take(t, h.engines, "engine")
			if got.GetAttached() == nil || !slices.Equal(e.Memory[0].Near().Devices, []string{"mlx5_3"}) {
				t.Errorf("got %v and the cards %v, want attached with mlx5_3", got, e.Memory[0].Near().Devices)
			}
			conn.Close()
			take(t, e.detached, "detach")
			e.quiet()
		})
	}
}
