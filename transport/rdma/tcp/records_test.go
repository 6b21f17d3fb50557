package tcp

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// relay stands in front of a provider and forwards one connection to it.
type relay struct {
	*Provider
	listener net.Listener
	toDialer net.Conn // set before the first call of forward
}

func (r *relay) Endpoint() []byte { return []byte(r.listener.Addr().String()) }

// relayed is a session from A through a relay to B. A's memory is filled with sourceByte.
type relayed struct {
	*rdmatest.World
	relay    *relay
	from, to rdmatest.Region
	grant    rdma.GrantID
}

const sourceByte = 7

// newRelayed connects two providers. Once they are connected, the relay calls forward for each
// chunk that A sends, and i counts the chunks from 0. With TLS, a chunk is one whole record.
// Without TLS, its size is arbitrary.
func newRelayed(t *testing.T, c Config, size uint64, forward func(to io.Writer, i int, record []byte)) *relayed {
	c.Connections, c.FrameBytes, c.UserTimeout = 1, frameBytesMax, time.Hour
	r := &relay{Provider: listen(t, c), listener: must(net.Listen("tcp", "127.0.0.1:0"))}
	var connected atomic.Bool
	var running sync.WaitGroup
	t.Cleanup(func() { r.listener.Close(); running.Wait() })
	running.Go(func() {
		a, err := r.listener.Accept()
		if err != nil {
			return
		}
		r.toDialer = a
		b := must(net.Dial("tcp", string(r.Provider.Endpoint())))
		defer b.Close()
		running.Go(func() { io.Copy(a, b); a.Close() })
		for i := 0; ; {
			switch record, err := readRecord(a, c.TLS != nil); {
			case err != nil:
				return
			case connected.Load():
				forward(b, i, record)
				i++
			default:
				b.Write(record)
			}
		}
	})
	w := newFixture(t, listen(t, c), r)
	w.Connect()
	connected.Store(true)
	x := &relayed{World: w, relay: r, from: w.Register(w.A, size), to: w.Register(w.B, size)}
	x.from.Fill(sourceByte)
	x.grant = w.Grant(w.B, rdmatest.Whole(x.to))
	return x
}

func readRecord(c net.Conn, encrypted bool) ([]byte, error) {
	b := make([]byte, recordBytes+256)
	if !encrypted {
		n, err := c.Read(b)
		return b[:n], err
	}
	if _, err := io.ReadFull(c, b[:5]); err != nil {
		return nil, err
	}
	b = b[:5+binary.BigEndian.Uint16(b[3:])]
	_, err := io.ReadFull(c, b[5:])
	return b, err
}

func (x *relayed) write(n uint64) *rdma.Write {
	return x.Write(1, x.grant, rdmatest.Contiguous(x.from, 0, x.to, 0, n))
}

// wantLanded checks that the target holds n bytes of the source, and otherwise zeros.
func (x *relayed) wantLanded(t *testing.T, n int) {
	t.Helper()
	all := x.to.Memory.Bytes()
	if source, zero := bytes.Count(all, []byte{sourceByte}), bytes.Count(all[n:], []byte{0}); source != n || zero != len(all)-n {
		t.Errorf("the target has %d bytes of the source and %d zeros, want %d and %d", source, zero, n, len(all)-n)
	}
}

// firstPayload is the payload in the first record of a contiguous write.
const firstPayload = recordBytes - headBytes - bodyBytes - pieceBytes - runBytes

// The case without TLS is the control: it proves that the test can detect the payload and the grant.
func TestARelayReadsThePayloadOnlyWithoutTLS(t *testing.T) {
	for _, setting := range []*TLS{nil, fixed(member())} {
		var mu sync.Mutex
		var seen []byte
		x := newRelayed(t, Config{TLS: setting}, 1<<20, func(to io.Writer, _ int, record []byte) {
			mu.Lock()
			defer mu.Unlock()
			seen = append(seen, record...)
			to.Write(record)
		})
		x.A.MustArrive(1, x.write(1<<20))
		x.wantLanded(t, 1<<20)
		mu.Lock()
		for what, secret := range map[string][]byte{"payload": x.from.Memory.Bytes()[:8], "grant": x.grant[:]} {
			if readable := bytes.Contains(seen, secret); readable != (setting == nil) {
				t.Errorf("TLS is %v, and the %s is readable: %v", setting != nil, what, readable)
			}
		}
		mu.Unlock()
	}
}

func awaitBadRecord(t *testing.T, n *rdmatest.Node) {
	t.Helper()
	firstEvent[rdma.Disconnected](n)
	if s := firstEvent[rdma.Stale](n); !strings.Contains(s.Reason, "failed authentication") {
		t.Errorf("got %+v, want a record that failed authentication", s)
	}
}

// Checksums are off, so only TLS can notice the change.
func TestATamperedRecordAndLaterOnesDoNotLand(t *testing.T) {
	for name, c := range map[string]struct {
		at, landed int
		change     func(record []byte) []byte
	}{
		"first record": {0, 0, func(r []byte) []byte { r[1000] ^= 1; return r }},
		"payload":      {1, firstPayload, func(r []byte) []byte { r[1000] ^= 1; return r }},
		"tag":          {1, firstPayload, func(r []byte) []byte { r[len(r)-1] ^= 1; return r }},
		"length":       {1, firstPayload, func(r []byte) []byte { r[3] = 0xff; return r }},
		"shortened":    {1, firstPayload, func(r []byte) []byte { return r[:1000] }},
		"dropped":      {1, firstPayload, func([]byte) []byte { return nil }},
		"repeated":     {0, firstPayload, func(r []byte) []byte { return slices.Concat(r, r) }},
		"plain frame":  {0, 0, func([]byte) []byte { return handFrame(rdma.GrantID{1}, 1, 1, statusWhole) }},
	} {
		t.Run(name, func(t *testing.T) {
			x := newRelayed(t, Config{TLS: fixed(member()), Checksum: ChecksumOff}, 1<<20, func(to io.Writer, i int, record []byte) {
				if i == c.at {
					record = c.change(record)
				}
				to.Write(record)
			})
			x.A.Post(1, x.write(1<<20))
			awaitBadRecord(t, x.B)
			x.wantLanded(t, c.landed)
			if got := firstEvent[rdma.Completed](x.A).Outcome; got != rdma.Unknown || slices.ContainsFunc(x.B.Seen(), is[rdma.Arrived]) {
				t.Errorf("the write is %s and the receiver saw %+v, want unknown and no arrival", got, x.B.Seen())
			}
		})
	}
}

func TestAReplayedFrameLandsNothing(t *testing.T) {
	replay := make(chan func(), 1)
	x := newRelayed(t, Config{TLS: fixed(member()), Checksum: ChecksumOff}, 4096, func(to io.Writer, _ int, record []byte) {
		to.Write(record)
		replay <- func() { to.Write(record) }
	})
	x.A.MustArrive(1, x.write(4096))
	x.to.Fill(0)
	(<-replay)()
	awaitBadRecord(t, x.B)
	x.wantLanded(t, 0)
}

// newStalled posts a frame that is larger than the sockets' buffers. The relay stops in the middle
// of its second record, so that both providers wait for the network until resume is called.
func newStalled(t *testing.T, policy Checksum) (x *relayed, resume func()) {
	const size = 32 << 20
	stalled, resumed := make(chan struct{}), make(chan struct{})
	x = newRelayed(t, Config{TLS: fixed(member()), Checksum: policy}, size, func(to io.Writer, i int, record []byte) {
		if i == 1 {
			to.Write(record[:1000])
			record = record[1000:]
			close(stalled)
			<-resumed
		}
		to.Write(record)
	})
	resume = sync.OnceFunc(func() { close(resumed) })
	t.Cleanup(resume)
	x.A.Post(1, x.write(size))
	<-stalled
	awaitNetworkWait("(*conn).encryptAll")
	for x.to.Memory.Bytes()[firstPayload-1] == 0 {
		time.Sleep(time.Millisecond)
	}
	awaitNetworkWait("(*conn).decryptAll")
	return x, resume
}

// awaitNetworkWait returns once a goroutine waits for a socket inside of function.
func awaitNetworkWait(function string) {
	for all := make([]byte, 1<<20); ; time.Sleep(time.Millisecond) {
		for stack := range strings.SplitSeq(string(all[:runtime.Stack(all, true)]), "\n\n") {
			if strings.Contains(stack, "[IO wait") && strings.Contains(stack, function) {
				return
			}
		}
	}
}

func TestRevokeDoesNotWaitForTheRestOfARecord(t *testing.T) {
	x, resume := newStalled(t, ChecksumFull)
	x.B.Revoke(x.grant)
	resume()
	if c := firstEvent[rdma.Completed](x.A); c.Outcome != rdma.Refused {
		t.Errorf("got %+v, want refused", c)
	}
	x.wantLanded(t, firstPayload)
}

func TestQuiesceDoesNotWaitForAStalledTLSPeer(t *testing.T) {
	for _, policy := range []Checksum{ChecksumOff, ChecksumFull} {
		x, resume := newStalled(t, policy)
		x.A.P.Quiesce(1)
		firstEvent[rdma.Quiesced](x.A)
		x.from.Fill(9)
		resume()
		x.A.MustArrive(1, x.write(8)) // follows the abandoned frame
		if n := bytes.Count(x.to.Memory.Bytes(), []byte{9}); n != 8 {
			t.Errorf("%s: %d bytes were read after Quiesced", policy, n-8)
		}
		if a := firstEvent[rdma.Arrived](x.B); a.Bytes != 8 {
			t.Errorf("%s: the abandoned frame arrived: %+v", policy, a)
		}
	}
}

func TestFenceDoesNotWaitForAStalledTLSPeer(t *testing.T) {
	x, _ := newStalled(t, ChecksumOff)
	x.A.Fence(1)
	x.B.Fence(1)
	x.wantLanded(t, firstPayload)
}

// crypto/tls answers a bad record with an alert, for which the socket has no room.
func TestABadRecordEndsASessionWhoseSocketIsFull(t *testing.T) {
	x, _ := newStalled(t, ChecksumOff)
	must(x.relay.toDialer.Write(append([]byte{0x17, 3, 3, 0, 32}, make([]byte, 32)...)))
	awaitBadRecord(t, x.A)
}

func TestUnsentRecordsAreBounded(t *testing.T) {
	b := batchConn{batching: true}
	must(b.Write(make([]byte, pendingBytesMax)))
	if _, err := b.Write([]byte{0}); !errors.Is(err, errTooManyRecords) {
		t.Errorf("got %v, want %v", err, errTooManyRecords)
	}
}
