package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/tests/support/extent"
)

const testModel = "qwen3-30b-a3b"

// testDemo plans a small demo.
func testDemo(t *testing.T, model, prefill, decode string, change func(*Config)) *Plan {
	t.Helper()
	s, err := sizeOf(t, model, prefill, decode, 600<<20, func(c *Config) {
		c.Rooms, c.Scale, c.Seed, c.Layers = 40, 0.02, 5, 4
		if change != nil {
			change(c)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func runFake(t *testing.T, s *Plan, f *fakeCluster) (*Result, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	return s.Run(ctx, f.launch)
}

func TestEveryRoomOfEveryTopologyArrives(t *testing.T) {
	for _, c := range []struct {
		model, prefill, decode string
		instances              int
	}{
		{"qwen3-30b-a3b", "tp=2", "tp=1", 2},
		{"qwen3-30b-a3b", "tp=8,pp=2,page=16", "tp=2,page=64,layout=hnd", 1},
		{"deepseek-v2-lite", "tp=4", "tp=2", 1},
		{"qwen3-30b-a3b", "tp=1,dp=2,page=3,layout=hnd", "tp=2,dp=2,page=5", 2},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			s := testDemo(t, c.model, c.prefill, c.decode, func(f *Config) { f.DecodeInstances = c.instances })
			r, err := runFake(t, s, newFakeCluster())
			if err != nil {
				t.Fatal(err)
			}
			if r.Rooms != 40 || r.Failed != 0 || r.WrongBytes != 0 || len(r.Failures) != 0 || len(r.took) != 40 {
				t.Fatalf("%+v", r)
			}
			if want := s.moved() + 40*metaBytes*uint64(s.decode.TP*s.decode.PP); r.Bytes != want {
				t.Fatalf("%d bytes arrived, want %d", r.Bytes, want)
			}
			sent := uint64(0)
			for _, n := range r.Nodes {
				if n.Role == "prefill" {
					sent += n.Bytes
				}
			}
			if sent != r.Bytes || r.PlannedCopies == 0 || r.P99 < r.P50 {
				t.Fatalf("%d bytes sent: %+v", sent, r)
			}
		})
	}
}

func TestOneFlippedByteIsOneWrongByte(t *testing.T) {
	for seed := range uint64(6) {
		s := testDemo(t, testModel, "tp=2,page=8", "tp=1", func(f *Config) { f.FlipByte, f.Seed, f.Rooms = true, seed, 12 })
		r, err := runFake(t, s, newFakeCluster())
		if err != nil {
			t.Fatal(err)
		}
		if r.WrongBytes != 1 || r.Failed != 1 || len(r.Failures) != 1 || !strings.Contains(r.Failures[0].Reason, "1 wrong bytes, the first at decode-") {
			t.Fatalf("seed %d: %+v", seed, r)
		}
	}
}

func TestTheFlippedByteOfALatentIsAtTheElectedWriter(t *testing.T) {
	extent.Rare(t, "runs demos")
	for seed := range uint64(6) {
		s := testDemo(t, "deepseek-v2-lite", "tp=4", "tp=1,dp=4", func(f *Config) { f.FlipByte, f.Seed, f.Rooms = true, seed, 12 })
		r, err := runFake(t, s, newFakeCluster())
		if err != nil || r.WrongBytes != 1 {
			t.Fatalf("seed %d: got %+v and the error %v, want one wrong byte", seed, r, err)
		}
	}
}

func TestMisplacedCopiesAreDetected(t *testing.T) {
	for name, corrupt := range map[string]func(*kv.Copy){
		"an adjacent source row": func(c *kv.Copy) {
			if c.Component == "k" && c.Layer == 1 && c.Source.Offset > 0 {
				c.Source.Offset -= 256
			}
		},
		"one row too many": func(c *kv.Copy) {
			if c.Component == "v" && c.Layer == 0 {
				c.Bytes += 256
			}
		},
		"another layer": func(c *kv.Copy) {
			if c.Component == "k" && c.Layer == 0 {
				c.Layer, c.Source.Offset = 1, c.Source.Offset+4096
			}
		},
		"a missing copy": func(c *kv.Copy) {
			if c.Layer == 2 {
				c.Runs = nil
			}
		},
		"a short metadata row": func(c *kv.Copy) {
			if c.Component == "" {
				c.Bytes--
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFakeCluster()
			f.corrupt = corrupt
			r, err := runFake(t, testDemo(t, testModel, "tp=1", "tp=1", func(f *Config) { f.Rooms = 6 }), f)
			if err != nil || r.WrongBytes == 0 || r.Failed == 0 {
				t.Fatalf("%+v, %v", r, err)
			}
		})
	}
}

// The test kills one of two decode nodes while one of its rooms is stalled.
func TestADeadDecodeNodeFailsOnlyItsRooms(t *testing.T) {
	f := newFakeCluster()
	f.stall[9] = true
	s := testDemo(t, testModel, "tp=2", "tp=1", nil)
	p := newRunner(s)
	p.deathWait = 100 * time.Millisecond
	var victim *member
	p.now = func() time.Time {
		if r := p.open[9]; r != nil && victim == nil {
			victim = p.nodes[2+r.target.instance]
			victim.Kill()
		}
		return time.Now()
	}
	r, err := p.run(t.Context(), f.launch)
	if err == nil || victim == nil || !strings.Contains(err.Error(), victim.Name+" died: ") {
		t.Fatalf("%v", err)
	}
	if r.Rooms != 40 || r.Failed < 1 || r.Failed > instanceRooms || len(r.Failures) != r.Failed || r.WrongBytes != 0 {
		t.Fatalf("%+v", r)
	}
	for _, f := range r.Failures {
		if !strings.Contains(f.Reason, victim.Name+" died") {
			t.Errorf("room %d: %s", f.Room, f.Reason)
		}
	}
}

func TestAnInterruptEndsTheRoomsAndTheNodes(t *testing.T) {
	f := newFakeCluster()
	f.stall[3] = true
	s := testDemo(t, testModel, "tp=2", "tp=1", func(f *Config) { f.DecodeInstances = 1 })
	ctx, cancel := context.WithCancelCause(t.Context())
	p := newRunner(s)
	p.now = func() time.Time {
		if p.open[3] != nil && p.next > 4 {
			cancel(errors.New("interrupted"))
		}
		return time.Now()
	}
	r, err := p.run(ctx, f.launch)
	if err == nil || err.Error() != "interrupted" {
		t.Fatal(err)
	}
	if r.Rooms != 40 || r.Failed == 0 || !slices.ContainsFunc(r.Failures, func(f roomFailure) bool { return f.Room == 3 }) {
		t.Fatalf("%+v", r)
	}
	for _, n := range p.nodes {
		if !n.ended {
			t.Errorf("%s was not reaped", n.Name)
		}
	}
}

func TestAFailedStartNamesTheNode(t *testing.T) {
	s := testDemo(t, testModel, "tp=2", "tp=1", nil)
	f := newFakeCluster()
	f.failing = "decode-1"
	r, err := runFake(t, s, f)
	if r != nil || err == nil || !strings.HasPrefix(err.Error(), "start decode-1: ") || !strings.HasSuffix(err.Error(), "the node failed") {
		t.Fatalf("%v, %v", r, err)
	}
}
