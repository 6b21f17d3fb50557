//go:build cgo && linux && !kvferry_portable

package efatest

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/transport/efa"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/verbs"
	"kvferry/transport/reads"
)

const ringBytes = 1 << 20

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// end is a ring on the first card of a host.
type end struct {
	*Host
	opened *efa.Cards
	ring   []byte
	region reads.Region
	peer   reads.Peer
}

func open(t testing.TB, h *Host) *end {
	m, err := rdma.NewMemory("ring", ringBytes)
	check(t, err)
	m.SetPinned()
	cards, err := efa.Open(efa.Config{Sysfs: h.Sysfs, Devices: h.Cards[:1]})
	check(t, err)
	t.Cleanup(func() {
		_ = cards.Close() // fails after a failed destruction
		check(t, m.Close())
	})
	return &end{Host: h, opened: cards, ring: m.Bytes(), region: cards.Register(m)}
}

func (e *end) meet(t testing.TB, other *end) {
	var err error
	e.peer, err = e.opened.Meet(other.opened.Greeting())
	check(t, err)
	check(t, e.peer.Prepare(t.Context()))
}

// pair returns a ring of ones and a ring of zeros.
func pair(t testing.TB, f *Fabric) (from, to *end) {
	from, to = open(t, f.Small()), open(t, f.Small())
	from.meet(t, to)
	to.meet(t, from)
	copy(from.ring, bytes.Repeat([]byte{1}, ringBytes))
	return from, to
}

// read starts to read a whole ring in equal requests.
func (e *end) read(ctx context.Context, from *end, requests uint64) <-chan error {
	var spans []reads.Span
	for at := uint64(0); at < ringBytes; at += ringBytes / requests {
		spans = append(spans, reads.Span{From: at, To: at, Bytes: ringBytes / requests})
	}
	done := make(chan error, 1)
	go func() { done <- e.peer.Read(ctx, from.region.Keys(), e.region, spans) }()
	return done
}

func (e *end) await(t testing.TB, bytesInto int64, openReads int) {
	t.Helper()
	for start := time.Now(); ; time.Sleep(time.Millisecond) {
		c := e.Counters()
		if c.BytesInto == bytesInto && c.OpenReads == openReads {
			return
		}
		if time.Since(start) > time.Minute {
			t.Fatalf("got %+v, want %d bytes and %d open reads", c, bytesInto, openReads)
		}
	}
}

func TestReads(t *testing.T) {
	Run(t, func(t *testing.T, f *Fabric) {
		t.Run("CompleteOutOfOrder", func(t *testing.T) {
			from, to := pair(t, f)
			from.Hold()
			done := to.read(t.Context(), from, 64)
			to.await(t, 0, 64)
			from.HoldAfter(ringBytes / 2)
			to.await(t, ringBytes/2, 32)
			if bytes.IndexByte(to.ring, 0) == ringBytes/2 {
				t.Error("got the first half of the reads, want a random half")
			}
			from.Release()
			check(t, <-done)
			if !bytes.Equal(to.ring, from.ring) {
				t.Error("the rings differ")
			}
		})
		t.Run("FailHalfway", func(t *testing.T) {
			from, to := pair(t, f)
			from.Card(from.Cards[0]).HoldAfter(100)
			done := to.read(t.Context(), from, 1)
			to.await(t, 100, 1)
			from.FailReads()
			err := <-done
			if first := bytes.IndexByte(to.ring, 1); err == nil || first != ringBytes-100 {
				t.Errorf("got %v and bytes from %d on, want an error and the last 100", err, first)
			}
		})
		t.Run("OutliveAFailedDestruction", func(t *testing.T) {
			from, to := pair(t, f)
			from.Hold()
			to.FailDestruction()
			ctx, cancel := context.WithCancel(t.Context())
			done := to.read(ctx, from, 1)
			to.await(t, 0, 1)
			cancel()
			err := <-done
			if !errors.Is(err, reads.ErrStuck) {
				t.Errorf("got %v, want %v", err, reads.ErrStuck)
			}
			from.Release()
			to.await(t, ringBytes, 0)
		})
		t.Run("NeedAHandleAtTheSource", func(t *testing.T) {
			from, to := open(t, f.Small()), open(t, f.P6())
			to.meet(t, from)
			err := <-to.read(t.Context(), from, 1)
			if err == nil {
				t.Error("an unknown card was answered")
			}
			from.meet(t, to)
			check(t, <-to.read(t.Context(), from, 1))
		})
	})
}

func TestACardsLimitsHoldAndAKilledProcessLosesItsObjects(t *testing.T) {
	if _, err := os.Stat("/usr/include/infiniband/efadv.h"); err != nil {
		t.Skip("the headers of libefa are missing: install libibverbs-dev")
	}
	Run(t, func(t *testing.T, f *Fabric) {
		program := filepath.Join(t.TempDir(), "greedy")
		check(t, exec.Command("cc", "-o", program, "testdata/greedy.c", "-lefa", "-libverbs").Run())
		h := f.Small()
		for range 2 {
			greedy := exec.CommandContext(t.Context(), program)
			greedy.Env = h.Environ()
			_, err := greedy.StdinPipe()
			check(t, err)
			out, err := greedy.StdoutPipe()
			check(t, err)
			check(t, greedy.Start())
			got, _ := bufio.NewReader(out).ReadString('\n')
			if want := "remote writes refused, key reused, 256 queue pairs\n"; got != want {
				t.Errorf("got %q, want %q", got, want)
			}
			want := Objects{Domains: 1, Registrations: 1, CompletionQueues: 1, QueuePairs: QueuePairsMost}
			if live := h.Counters().Live; live != want {
				t.Errorf("got %+v, want %+v", live, want)
			}
			check(t, greedy.Process.Kill())
			_ = greedy.Wait()
			if live := h.Counters().Live; live != (Objects{}) {
				t.Errorf("got %+v after the kill, want nothing", live)
			}
		}
	})
}

func TestSysfsOfAP5(t *testing.T) {
	Run(t, func(t *testing.T, f *Fabric) {
		h := f.P5()
		devices, err := verbs.Devices(h.Sysfs)
		check(t, err)
		if len(devices) != 32 || len(h.GPUs) != 8 {
			t.Fatalf("got %d cards and %d GPUs, want 32 and 8", len(devices), len(h.GPUs))
		}
		for i, gpu := range h.GPUs {
			at := verbs.Place{Path: verbs.PCIPath(h.Sysfs, gpu)}
			for _, d := range devices {
				if want := slices.Index(h.Cards, d.Name)/4 == i; d.SharesSwitch(at) != want {
					t.Errorf("%s shares a switch with GPU %d: got %t, want %t", d.Name, i, !want, want)
				}
			}
		}
		out, err := h.Command(t, "sh", "-c", "ls /sys/devices/system/cpu/online && cat /sys/class/infiniband/*/device/vendor").CombinedOutput()
		if err != nil || strings.Count(string(out), "0x1d0f") != 32 {
			t.Errorf("a command on the host: got %v and %q, want the processors and 32 cards", err, out)
		}
	})
}

func BenchmarkRead(b *testing.B) {
	Run(b, func(b *testing.B, f *Fabric) {
		from, to := pair(b, f)
		b.SetBytes(ringBytes)
		for b.Loop() {
			check(b, <-to.read(b.Context(), from, 1))
		}
		b.ReportMetric(float64(f.CPUTime())/float64(b.N), "stand-in-ns/op")
	})
}
