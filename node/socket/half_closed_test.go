package socket_test

import (
	"testing"
	"time"

	"kvferry/node/socket"
	"kvferry/node/socket/api"
)

// The second attachment has inherited the memory from the first, so Released must wait for both.
func TestAnEngineThatStopsSendingLearnsWhenItsMemoryIsReleased(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	memory := newMemory(t, 64<<10)
	attachAndStop := func() (quiet func(), released chan bool) {
		conn := rawDial(t, path)
		if err := socket.WriteFrame(conn, smallAttach(memory.Len()), memory.File()); err != nil {
			t.Fatal(err)
		}
		e := take(t, h.engines, "engine")
		if err := conn.CloseWrite(); err != nil {
			t.Fatal(err)
		}
		take(t, e.detached, "end of the engine")
		released = make(chan bool, 1)
		go func() {
			for r := socket.NewFrameReader(conn, socket.NotificationBytesMax); ; {
				m := &api.ToEngine{}
				if _, err := r.Read(m, 0); err != nil || m.GetReleased() != nil {
					released <- err == nil
					return
				}
			}
		}()
		return e.quiet, released
	}
	quietFirst, first := attachAndStop()
	quietSecond, second := attachAndStop()
	quietSecond()
	if time.Sleep(100 * time.Millisecond); len(first)+len(second) > 0 {
		t.Fatal("a connection has ended while the first attachment's rooms may touch the memory")
	}
	quietFirst()
	if !take(t, first, "end of the first") || !take(t, second, "end of the second") {
		t.Error("a connection has ended without Released")
	}
	closeServer(t, s)
}
