package mem

import (
	"cmp"
	"fmt"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// Config describes how a network behaves. With the zero value, every write lands at once.
type Config struct {
	// Clock runs all of the network's work. If the clock's timers and the network's callers
	// share one goroutine, the network is deterministic and starts no goroutine. nil means
	// the machine's clock.
	Clock Clock

	// Fate chooses the injected outcome of a write between two named providers. It is
	// called once per write, when the write's turn comes. nil lets every write land.
	Fate func(from, to string, w *rdma.Write) Fate

	// Unordered lets the delays of a session's writes run concurrently, so that writes
	// overtake each other. Quiesce cannot cancel such a write in the second half of its delay.
	// Post calls Fate directly in this mode, so Fate must not call the network.
	Unordered bool

	// RevokeDelay imitates hardware that needs the sender's help to close a grant: a revoked
	// grant stays open for this long. A fence of its session closes it earlier. If the session
	// is disconnected, the grant stays open until the fence. If the session does not exist or
	// is still connecting, the grant closes at once. 0 closes every grant at once.
	RevokeDelay time.Duration

	// Observe, if set, is called when the named provider reads a write's source (source is
	// true) or writes its target. It must not call the network.
	Observe func(w *rdma.Write, provider string, source bool)

	// Window is how many incomplete writes a session accepts before ErrFull. 0 means 256.
	Window int

	// ConnectTimeout is how long one side waits for the other's Connect. 0 means 10s.
	ConnectTimeout time.Duration
}

// resolve fills in defaults and rejects invalid settings.
func (c *Config) resolve() error {
	c.Window = cmp.Or(c.Window, provider.WindowWritesDefault)
	c.ConnectTimeout = cmp.Or(c.ConnectTimeout, provider.HandshakeTimeoutDefault)
	if c.Clock == nil {
		c.Clock = machineClock{}
	}
	switch {
	case c.Window < 0:
		return fmt.Errorf("mem: window is %d writes, want at least 1", c.Window)
	case c.ConnectTimeout < 0:
		return fmt.Errorf("mem: connect timeout is %s, want more than 0", c.ConnectTimeout)
	case c.RevokeDelay < 0:
		return fmt.Errorf("mem: revoke delay is %s, want at least 0", c.RevokeDelay)
	}
	return nil
}

// Fate is the injected outcome of one write. The zero value lets the write land at once.
// If no grant covers the write, it is refused after Delay and the other fields are ignored.
type Fate struct {
	// Delay postpones the write, and Quiesce can cancel it meanwhile. The session's other
	// writes wait too. With Config.Unordered they do not wait, and Quiesce can cancel the
	// write only in the first half of the delay.
	Delay time.Duration

	// Lost lets the write land, but completes it as Unknown.
	Lost bool

	// Vanish completes the write as Unknown, and nothing lands.
	Vanish bool

	// Late completes the write as Unknown at once. Its bytes land this much later, unless
	// the receiver has closed the grant or fenced the generation by then.
	Late time.Duration

	// Tear lets half of the write land, then disconnects the two providers.
	Tear bool
}

// Clock is a source of time, real or simulated.
type Clock interface {
	Now() time.Time
	// AfterFunc calls f once after d, never from within AfterFunc itself.
	AfterFunc(d time.Duration, f func()) (cancel func())
}

type machineClock struct{}

func (machineClock) Now() time.Time { return time.Now() }

func (machineClock) AfterFunc(d time.Duration, f func()) (cancel func()) {
	if d > 0 {
		return provider.AfterFunc(d, f)
	}
	go f() // a timer would add latency to every write
	return func() {}
}
