package socket_test

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"kvferry/engine"
	"kvferry/internal/kernel"
	"kvferry/kv"
	"kvferry/node/socket"
	"kvferry/node/socket/api"
	"kvferry/node/socket/client"
	"kvferry/pairing/paths"
)

// pair returns the two ends of a connection.
func pair(t testing.TB) (a, b *net.UnixConn) {
	t.Helper()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|kernel.SockCloseOnExec, 0)
	if err != nil {
		t.Fatal(err)
	}
	var ends [2]*net.UnixConn
	for i, fd := range fds {
		f := os.NewFile(uintptr(fd), "pair")
		c, err := net.FileConn(f)
		f.Close()
		if err != nil {
			t.Fatal(err)
		}
		ends[i] = c.(*net.UnixConn)
	}
	return ends[0], ends[1]
}

// FuzzFrame sends fragmented frames with descriptors on arbitrary bytes, and sometimes garbage. Each frame
// must arrive intact with its own files. Each step of the script gives a frame's length, its number of
// fragments, and which of them carry a descriptor.
func FuzzFrame(f *testing.F) {
	f.Add([]byte{5, 1, 1}, []byte{})
	f.Add([]byte{200, 3, 0, 1, 1, 0, 0, 9, 4, 1, 1, 1, 1}, []byte{})
	f.Add([]byte{0, 2, 1, 0}, []byte{255, 255, 255, 255, 1})
	f.Add([]byte{}, []byte{2, 0, 0, 0, 10, 200})
	null, err := os.Open(os.DevNull)
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, script, garbage []byte) {
		a, b := pair(t)
		defer a.Close()
		defer b.Close()
		_ = b.SetReadDeadline(time.Now().Add(patience))
		reader := socket.NewFrameReader(b, 1<<16)
		for len(script) >= 2 {
			value := make([]byte, script[0])
			for i := range value {
				value[i] = byte(i)
			}
			m := &api.ToNode{Body: &api.ToNode_Chunk{Chunk: &api.Chunk{Handle: 3, Value: value}}}
			frame := frameOf(t, m)
			pieces := min(int(script[1])%8+1, len(frame))
			script = script[2:]
			files := 0
			for i := range pieces {
				from, to := i*len(frame)/pieces, (i+1)*len(frame)/pieces
				var rights []byte
				if i < len(script) && script[i]%2 == 1 {
					files++
					rights = unix.UnixRights(int(null.Fd()))
				}
				if _, _, err := a.WriteMsgUnix(frame[from:to], rights, nil); err != nil {
					t.Fatal(err)
				}
			}
			script = script[min(pieces, len(script)):]
			got := &api.ToNode{}
			received, err := reader.Read(got, 8)
			if err != nil || len(received) != files || !proto.Equal(got, m) {
				t.Fatalf("got %v with %d files, %v; want %v with %d", got, len(received), err, m, files)
			}
			for _, r := range received {
				r.Close()
			}
		}
		if _, err := a.Write(garbage); err != nil {
			t.Fatal(err)
		}
		a.Close()
		for {
			if _, err := reader.Read(&api.ToNode{}, 0); err != nil {
				if errors.Is(err, os.ErrDeadlineExceeded) {
					t.Fatal("the reader waits for a connection that has ended")
				}
				return
			}
		}
	})
}

// frameOf returns the bytes that WriteFrame writes.
func frameOf(t testing.TB, m proto.Message) []byte {
	t.Helper()
	a, b := pair(t)
	defer b.Close()
	if err := socket.WriteFrame(a, m); err != nil {
		t.Fatal(err)
	}
	a.Close()
	frame := make([]byte, 1<<16)
	n, err := b.Read(frame)
	if err != nil {
		t.Fatal(err)
	}
	return frame[:n]
}

// firstMessage returns the first message that a client sends.
func firstMessage(f testing.TB, a client.Attach) *api.ToNode {
	f.Helper()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(f.TempDir(), "s"), Net: "unix"})
	if err != nil {
		f.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = client.Dial(ctx, l.Addr().String(), a) // nothing answers
	}()
	conn, err := l.AcceptUnix()
	if err != nil {
		f.Fatal(err)
	}
	m := &api.ToNode{}
	files, err := socket.NewFrameReader(conn, 1<<20).Read(m, 1)
	if err != nil {
		f.Fatal(err)
	}
	files[0].Close()
	conn.Close()
	cancel()
	<-done
	return m
}

// FuzzAttach checks that an accepted description is valid, and that a refused one has a reason.
func FuzzAttach(f *testing.F) {
	small, linked := prefillEngine(f), withLinks(f, prefillEngine(f))
	linked.Memory, linked.SlotBytes = small.Memory, small.Memory[0].Len()/2
	for _, a := range []client.Attach{small, decodeEngine(f), linked} {
		b, err := proto.Marshal(firstMessage(f, a).GetAttach())
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m := &api.Attach{}
		if socket.Parse(b, m) != nil {
			return
		}
		a, err := socket.ReadAttach(m, []*os.File{small.Memory[0].File()})
		if err != nil {
			var r *socket.RefusedError
			if !errors.As(err, &r) || len(r.Reasons) == 0 || r.Reasons[0].Field == "" || r.Reasons[0].Text == "" {
				t.Fatalf("refused without a reason: %v", err)
			}
			return
		}
		defer a.Unmap()
		if rs := a.Layout.ValidateRank(a.Rank); len(rs) > 0 {
			t.Fatalf("accepted an invalid layout: %v", rs)
		}
		if len(a.Memory) != 1 || a.SlotBytes == 0 && a.Memory[0].Len() != a.Layout.Engines[0].RegionBytes[0] || a.ValueBytes > 64<<10 {
			t.Fatalf("accepted: %+v", a)
		}
		if l := a.Links; len(l.GetId()) > 32 || len(l.GetDomain()) > 32 || len(l.GetLinked()) > 64 || len(l.GetUnknown()) > paths.WhyBytesMost {
			t.Fatalf("accepted: %v", l)
		}
		if !slices.IsSortedFunc(a.Facts, func(a, b socket.Fact) int { return strings.Compare(a.Name, b.Name) }) {
			t.Fatalf("facts are out of order: %v", a.Facts)
		}
	})
}

// FuzzCall checks that an accepted call identifies a room and refers only to pages that exist.
func FuzzCall(f *testing.F) {
	p, d := prefillEngine(f), decodeEngine(f)
	numbers := []byte{1, 0, 0, 0, 31, 0, 0, 0}
	dp := uint32(2)
	for _, m := range []*api.ToNode{
		{Body: &api.ToNode_Open{Open: &api.Open{Handle: 1, Room: 2, Length: 32, Hash: []byte("h"), LimitMs: 1000}}},
		{Body: &api.ToNode_Chunk{Chunk: &api.Chunk{Handle: 1, Tokens: 32, Last: true, Value: []byte("12345"), Slot: 3, Pages: []*api.Pages{{Pages: numbers}, {Window: 128, Pages: numbers}}}}},
		{Body: &api.ToNode_Receive{Receive: &api.Receive{Handle: 1, Room: 2, Length: 32, Hash: []byte("h"), LimitMs: 1000, Prefill: &api.Prefill{Address: "a:1", Dp: &dp}, Pages: []*api.Pages{{Pages: numbers}}}}},
		{Body: &api.ToNode_Abort{Abort: &api.Abort{Handle: 1, Reason: "x", Room: 2}}},
	} {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m := &api.ToNode{}
		if socket.Parse(b, m) != nil {
			return
		}
		for _, a := range []*socket.Attachment{&p.Attachment, &d.Attachment} {
			call, h, err := socket.ReadCall(a, m)
			if err != nil {
				continue
			}
			if h == 0 {
				t.Fatalf("%+v has no handle", call)
			}
			switch c := call.(type) {
			case engine.Open:
				checkRoom(t, c.Room, c.Hash, c.Limit)
			case engine.Chunk:
				checkPages(t, c.Pages)
			case engine.Receive:
				checkRoom(t, c.Room, c.Hash, c.Limit)
				checkPages(t, c.Pages)
			}
		}
	})
}

func checkRoom(t *testing.T, room uint64, hash string, limit time.Duration) {
	if room == 0 || len(hash) > 64 || limit < time.Millisecond || limit > 24*time.Hour {
		t.Fatalf("accepted: room %d with hash %q for %s", room, hash, limit)
	}
}

func checkPages(t *testing.T, tables []kv.PoolTable) {
	for i, table := range tables {
		if i > 0 && table.Window <= tables[i-1].Window || table.Window != 0 && table.Window != 128 {
			t.Fatalf("accepted: windows of %v", tables)
		}
		for _, page := range table.Pages {
			if page >= 32 {
				t.Fatalf("accepted: page %d of 32", page)
			}
		}
	}
}
