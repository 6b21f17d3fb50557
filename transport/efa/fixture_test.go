//go:build cgo && linux && !kvferry_portable

package efa

import (
	"bytes"
	"context"
	"crypto/rand"
	"strings"
	"testing"
	"time"

	"kvferry/tests/support/efatest"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/verbs"
	"kvferry/transport/reads"
)

const (
	ringBytes = 1 << 20
	patience  = 30 * time.Second
)

var whole = []reads.Span{{Bytes: ringBytes}}

// node is the open cards of a host.
type node struct {
	*Cards
	t        *testing.T
	host     *efatest.Host
	warnings []string
	stuck    bool // Close must fail
}

// start opens cards. The test fails if they cannot be closed, as with an object that is left over.
func start(t *testing.T, h *efatest.Host, devices ...string) *node {
	t.Helper()
	n := &node{t: t, host: h}
	var err error
	n.Cards, err = Open(Config{Sysfs: h.Sysfs, Devices: devices, Log: func(level verbs.Level, text string) {
		if level == verbs.Warn {
			n.warnings = append(n.warnings, text)
		}
	}})
	must(t, err)
	t.Cleanup(func() {
		if err := n.Close(); (err != nil) != n.stuck {
			t.Errorf("Close: got error %v", err)
		}
	})
	return n
}

func (n *node) meet(other *node) reads.Peer {
	n.t.Helper()
	p, err := n.Meet(other.Greeting())
	must(n.t, err)
	return p
}

// join prepares both sides, and returns the other one as a peer.
func (n *node) join(other *node) reads.Peer {
	n.t.Helper()
	must(n.t, other.meet(n).Prepare(n.t.Context()))
	p := n.meet(other)
	must(n.t, p.Prepare(n.t.Context()))
	return p
}

type ring struct {
	region reads.Region
	bytes  []byte
}

// ring registers random bytes for a GPU.
func (n *node) ring(gpu int) ring {
	m := newMemory(n.t)
	m.SetPinned()
	m.SetNear(rdma.Near{PCI: n.host.GPUs[gpu]})
	rand.Read(m.Bytes())
	return ring{n.Register(m), m.Bytes()}
}

func newMemory(t *testing.T) *rdma.Memory {
	m, err := rdma.NewMemory("ring", ringBytes)
	must(t, err)
	t.Cleanup(func() { m.Close() })
	return m
}

// begin starts to read a whole ring.
func begin(ctx context.Context, p reads.Peer, from, to ring) <-chan error {
	result := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		result <- p.Read(ctx, from.region.Keys(), to.region, whole)
	}()
	return result
}

// mustCopy reads a whole ring, and compares it.
func mustCopy(t *testing.T, p reads.Peer, from, to ring) {
	t.Helper()
	clear(to.bytes)
	must(t, <-begin(t.Context(), p, from, to))
	if !bytes.Equal(from.bytes, to.bytes) {
		t.Fatal("the rings differ")
	}
}

func (n *node) awaitOpenReads(want int) {
	n.t.Helper()
	for began := time.Now(); n.host.Counters().OpenReads != want; time.Sleep(time.Millisecond) {
		if time.Since(began) > patience {
			n.t.Fatalf("got %d open reads, want %d", n.host.Counters().OpenReads, want)
		}
	}
}

func (n *node) wantWarning(text string) {
	n.t.Helper()
	if len(n.warnings) != 1 || !strings.Contains(n.warnings[0], text) {
		n.t.Errorf("got warnings %q, want one with %q", n.warnings, text)
	}
}
