package verbs

import (
	"bytes"
	"errors"
	"reflect"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
	"kvferry/transport/rdma/verbs/control"
)

// wireGrant converts a grant to its protobuf form.
func wireGrant(g *rdma.Grant, immediate uint32) *control.Grant {
	w := &control.Grant{Id: g.ID[:], Immediate: immediate, Ranges: make([]*control.Range, 0, len(g.Ranges))}
	lists, index := provider.RunLists(g)
	for _, list := range lists {
		runs := &control.Runs{Numbers: make([]uint32, 0, 3*len(list))}
		for _, x := range list {
			runs.Numbers = append(runs.Numbers, x.First, x.Count, x.Step)
		}
		w.Runs = append(w.Runs, runs)
	}
	for i := range g.Ranges {
		r := &g.Ranges[i]
		w.Ranges = append(w.Ranges, &control.Range{
			Region: uint64(r.Region), Offset: r.Offset, UnitStride: r.UnitStride, Bytes: r.Bytes,
			Outer: r.Count[0], Inner: r.Count[1], OuterStride: r.Stride[0], InnerStride: r.Stride[1], Runs: index[i],
		})
	}
	return w
}

// A grant is encoded exactly as protobuf would. It survives that, and shared runs are encoded once.
func TestGrantSurvivesEncoding(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		g := rdma.Grant{ID: rdma.GrantID(rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(t, "id"))}
		number := rapid.OneOf(rapid.Uint32(), rapid.Uint32Range(0, 3))
		long := rapid.OneOf(rapid.Uint64(), rapid.Uint64Range(0, 3))
		var runs [][]rdma.Run
		for range rapid.IntRange(1, 3).Draw(t, "runs") {
			var rs []rdma.Run
			for range rapid.IntRange(1, 40).Draw(t, "length") {
				rs = append(rs, rdma.Run{First: number.Draw(t, "first"), Count: number.Draw(t, "count"), Step: number.Draw(t, "step")})
			}
			runs = append(runs, rs)
		}
		used := map[[2]int]bool{}
		for range rapid.IntRange(1, 6).Draw(t, "ranges") {
			k := rapid.IntRange(0, len(runs)-1).Draw(t, "which")
			n := rapid.IntRange(1, len(runs[k])).Draw(t, "of it") // a prefix counts as a different list
			used[[2]int{k, n}] = true
			g.Ranges = append(g.Ranges, rdma.Range{
				Region: rdma.RegionID(long.Draw(t, "region")), Offset: long.Draw(t, "offset"), UnitStride: long.Draw(t, "unit stride"), Bytes: long.Draw(t, "bytes"),
				Count: [2]uint32{number.Draw(t, "outer"), number.Draw(t, "inner")}, Stride: [2]uint64{long.Draw(t, "outer stride"), long.Draw(t, "inner stride")},
				Runs: runs[k][:n],
			})
		}
		immediate := number.Draw(t, "immediate")
		raw := encodeGrant(&g, immediate)
		want, err := proto.Marshal(&control.Frame{Body: &control.Frame_Grant{Grant: wireGrant(&g, immediate)}})
		f := &control.Frame{}
		if err := errors.Join(err, proto.Unmarshal(raw, f)); err != nil || !bytes.Equal(raw, want) {
			t.Fatalf("got %x, error %v; want %x", raw, err, want)
		}
		w := f.GetGrant()
		if len(w.Runs) != len(used) || w.Immediate != immediate {
			t.Fatalf("%d runs were encoded with immediate %d, want %d runs", len(w.Runs), w.Immediate, len(used))
		}
		got, err := readGrant(w)
		if err != nil || !reflect.DeepEqual(got, g) {
			t.Fatalf("got %+v, error %v; want %+v", got, err, g)
		}
		for i := range got.Ranges {
			for k := range got.Ranges {
				same := &g.Ranges[i].Runs[0] == &g.Ranges[k].Runs[0] && len(g.Ranges[i].Runs) == len(g.Ranges[k].Runs)
				if same != (&got.Ranges[i].Runs[0] == &got.Ranges[k].Runs[0]) {
					t.Fatalf("ranges %d and %d: sharing of runs changed in decoding, want %v", i, k, same)
				}
			}
		}
	})
}

func TestMalformedGrantsAreRejected(t *testing.T) {
	id := make([]byte, 16)
	three := &control.Runs{Numbers: []uint32{0, 1, 1}}
	name := strings.Repeat("0", 32)
	for want, w := range map[string]*control.Grant{
		"the id of a grant has 0 bytes, want 16":                                            {},
		"the id of a grant has 15 bytes, want 16":                                           {Id: id[1:]},
		"the id of a grant has 17 bytes, want 16":                                           {Id: append(id, 0)},
		"run list 0 of grant " + name + " has 0 numbers, want a positive multiple of 3":     {Id: id, Runs: []*control.Runs{{}}},
		"run list 1 of grant " + name + " has 4 numbers, want a positive multiple of 3":     {Id: id, Runs: []*control.Runs{three, {Numbers: []uint32{0, 1, 1, 0}}}},
		"range 0 of grant " + name + " refers to run list 0, but there are only 0":          {Id: id, Ranges: []*control.Range{{}}},
		"range 1 of grant " + name + " refers to run list 1, but there are only 1":          {Id: id, Runs: []*control.Runs{three}, Ranges: []*control.Range{{}, {Runs: 1}}},
		"range 0 of grant " + name + " refers to run list 4294967295, but there are only 1": {Id: id, Runs: []*control.Runs{three}, Ranges: []*control.Range{{Runs: 1<<32 - 1}}},
	} {
		if g, err := readGrant(w); err == nil || err.Error() != want {
			t.Errorf("got %+v, error %v; want %s", g, err, want)
		}
	}
}

// Grant rejects a description too large for one message, so a local grant never ends a session.
func TestGrantMustFitInOneMessage(t *testing.T) {
	p, _ := fakeProvider(t, 1)
	s := fakeSession(t, p, "b", false)
	defer fakeEnd(s)
	fakeUp(t, s)
	m, err := rdma.NewDeviceMemory("grant-test", rdma.DMABuf{File: devNull(t), Bytes: 1 << 36})
	if err != nil {
		t.Fatal(err)
	}
	d, err := p.Register(m)
	if err != nil {
		t.Fatal(err)
	}
	runs := []rdma.Run{{Count: 1, Step: 1}}
	g := rdma.Grant{Peer: "b", Ranges: []rdma.Range{{Region: d.Region, UnitStride: 8, Bytes: 8, Count: [2]uint32{1, 1}, Runs: runs}}}
	// The sizes below assume that the immediate takes one byte. Protobuf omits an immediate of 0,
	// so this first grant uses up that value.
	if err := p.Grant(g); err != nil {
		t.Fatal(err)
	}
	runs = make([]rdma.Run, (frameMost-100)/10) // 10 bytes each, padded by a large unused step
	for i := range runs {
		runs[i] = rdma.Run{First: 1<<31 + uint32(i), Count: 1, Step: 1 << 21}
	}
	g.Ranges[0].Runs = runs
	spare := frameMost - proto.Size(&control.Frame{Body: &control.Frame_Grant{Grant: wireGrant(&g, 1)}})
	for i := range spare + 1 {
		// The larger step adds one byte to the message. Only the last two sizes are tried: frameMost
		// and frameMost+1.
		if runs[i].Step = 1 << 28; i < spare-1 {
			continue
		}
		g.ID[0]++
		err := p.Grant(g)
		var failed *rdma.RangeError
		if fits := i == spare-1; fits != (err == nil) || !fits && (!errors.As(err, &failed) || failed.Got != frameMost+1 || failed.Want != frameMost) {
			t.Errorf("a message of %d bytes: got error %v", frameMost-spare+i+1, err)
		}
		p.mu.Lock()
		if s.State != provider.Up {
			t.Errorf("a message of %d bytes has ended the session: %v", frameMost-spare+i+1, s.Why)
		}
		p.mu.Unlock()
	}
}

// A request for a grant may cross its announcement, and arrive after the write has landed and the grant is revoked.
func TestAMissingGrantIsReportedOnlyIfAWriteWaitsForIt(t *testing.T) {
	const closed = 9
	ask := func(id byte) *control.Frame {
		return &control.Frame{Body: &control.Frame_Ask{Ask: &control.Ask{Id: idOf(id)}}}
	}
	none := &control.Frame{Body: &control.Frame_None{None: &control.None{Id: idOf(asked)}}}
	for name, c := range map[string]struct {
		frames  []*control.Frame
		reports int
	}{
		"a request after the revoke": {[]*control.Frame{ask(revokedForPeer)}, 0},
		"a request after the close":  {[]*control.Frame{ask(closed)}, 0},
		"the answer to a late one":   {[]*control.Frame{grantFrame(asked, 1, 8192), none}, 0},
		"the answer to a write":      {[]*control.Frame{none}, 1},
	} {
		w, reports := newPeerFixture(t, true, true), 0
		for _, f := range c.frames {
			if err := fakeOn(w.s, f); err != nil {
				t.Fatal(err)
			}
		}
		for _, f := range fakeSent(t, w.s) {
			if f.GetRefused().GetReason() == refusedNoGrant {
				reports++
			}
		}
		for _, ev := range fakeEvents(w.p) {
			if _, ok := ev.(rdma.Stale); ok {
				reports++
			}
			w.p.core.Emit(ev) // end counts the completions
		}
		if reports != c.reports {
			t.Errorf("%s: got %d reports, want %d", name, reports, c.reports)
		}
		w.end()
	}
}
