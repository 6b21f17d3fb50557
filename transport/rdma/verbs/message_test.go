package verbs

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/verbs/control"
)

// Text from a peer is quoted and truncated before it is logged.
func TestPeerTextIsQuotedAndTruncated(t *testing.T) {
	for text, want := range map[string]string{
		"": `""`, "it \"said\"\nso": `"it \"said\"\nso"`, "\x1b[2J\xff": `"\x1b[2J\xff"`,
		strings.Repeat("x", reasonMost):     `"` + strings.Repeat("x", reasonMost) + `"`,
		strings.Repeat("x", reasonMost+1):   `"` + strings.Repeat("x", reasonMost) + `..."`,
		strings.Repeat("é", reasonMost/2+1): `"` + strings.Repeat("é", reasonMost/2) + `..."`,
	} {
		if got := clean(text); got != want {
			t.Errorf("%.20q: got %s, want %s", text, got, want)
		}
	}
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.OneOf(rapid.String(), rapid.Map(rapid.SliceOfN(rapid.Byte(), 0, 3*reasonMost), func(b []byte) string { return string(b) })).Draw(t, "text")
		got := clean(text)
		if len(got) > reasonMost+10 || !utf8.ValidString(got) || strings.ContainsFunc(got, func(r rune) bool { return r < ' ' }) {
			t.Fatalf("got %d bytes: %s", len(got), got)
		}
	})
}

// peerFixture is a provider with one misbehaving and one honest peer.
type peerFixture struct {
	t      failer
	p      *Provider
	nic    *fakeNic
	s      *session // with the misbehaving peer
	honest *session
	memory *rdma.Memory
	source rdma.RegionID
	posted int
}

const (
	forPeer          = 1 // local grants, one for each peer; the value is the ID's first byte
	forHonest        = 2
	theirs           = 3 // the peer's grants: one announced, one only requested
	asked            = 4
	revokedForHonest = 5 // revoked local grants, one for each peer
	revokedForPeer   = 6
)

// textMost bounds a log line that quotes a peer's text.
const textMost = 5 * reasonMost

func idOf(n byte) []byte { return append([]byte{n}, make([]byte, 15)...) }

func regionFrame(id, bytes, piece uint64, rails int) *control.Frame {
	w := &control.Region{Id: id, Address: 1 << 40, Bytes: bytes, Piece: piece}
	for range rails {
		w.Rails = append(w.Rails, &control.Keys{Keys: make([]uint32, (bytes+piece-1)/piece)})
	}
	return &control.Frame{Body: &control.Frame_Region{Region: w}}
}

func grantFrame(id byte, region, bytes uint64) *control.Frame {
	return &control.Frame{Body: &control.Frame_Grant{Grant: &control.Grant{
		Id: idOf(id), Immediate: 5, Runs: []*control.Runs{{Numbers: []uint32{0, 1, 1}}},
		Ranges: []*control.Range{{Region: region, Bytes: bytes, Outer: 1, Inner: 1}},
	}}}
}

func newPeerFixture(t failer, dial, isUp bool) *peerFixture {
	w := &peerFixture{t: t}
	w.p, w.nic = fakeProvider(t, 2)
	w.p.config.Log = func(_ Level, text string) {
		if len(text) > textMost {
			t.Errorf("a line of the log has %d bytes: %.100s", len(text), text)
		}
	}
	w.nic.accept = func(l *link) error { // some peers are unreachable
		if l.RemoteNumber%5 == 4 && l.RemoteNumber != 9 {
			return &CallError{Call: "ibv_modify_qp", Device: "fake", Err: 110}
		}
		return nil
	}
	var err error
	if w.memory, err = rdma.NewMemory("peer-fixture", 1<<16); err != nil {
		t.Fatal(err)
	}
	d, err := w.p.Register(w.memory)
	if err != nil {
		t.Fatal(err)
	}
	w.source = d.Region
	for id, peer := range map[byte]string{forPeer: "peer", forHonest: "honest", revokedForPeer: "peer", revokedForHonest: "honest"} {
		g := rdma.Grant{ID: rdma.GrantID(idOf(id)), Peer: peer, Ranges: []rdma.Range{{Region: d.Region, Bytes: 4096, Count: [2]uint32{1, 1}, Runs: []rdma.Run{{Count: 1, Step: 1}}}}}
		if err := w.p.Grant(g); err != nil {
			t.Fatal(err)
		}
	}
	w.s, w.honest = fakeSession(t, w.p, "peer", dial), fakeSession(t, w.p, "honest", !dial)
	for _, s := range []*session{w.honest, w.s} {
		if s == w.s && !isUp {
			break
		}
		fakeUp(t, s)
		for _, f := range []*control.Frame{regionFrame(1, 8192, 1024, 2), grantFrame(theirs, 1, 8192)} {
			if err := s.on(f); err != nil {
				t.Fatal(err)
			}
		}
		w.post(s, asked)
	}
	w.p.Revoke(rdma.GrantID(idOf(revokedForHonest)))
	w.p.Revoke(rdma.GrantID(idOf(revokedForPeer)))
	if dial && !isUp {
		if err := fakeOn(w.s, hailFrame(2)); err != nil { // it makes its offers
			t.Fatal(err)
		}
	}
	return w
}

// post posts two writes to a session: one under the announced grant, and one under the grant with
// the ID idOf(other).
func (w *peerFixture) post(s *session, other byte) {
	var ws []*rdma.Write
	for i, id := range []byte{theirs, other} {
		ws = append(ws, &rdma.Write{ID: rdma.WriteID(w.posted + i), Tag: 7, Grant: rdma.GrantID(idOf(id)), Copies: []rdma.Copy{{
			Source: rdma.Place{Region: w.source}, Target: rdma.Place{Region: 1}, Bytes: 8192, Count: [2]uint32{1, 1}, Runs: []rdma.PairRun{{Count: 1}},
		}}})
	}
	if err := w.p.Post(s.ID, ws); err == nil {
		w.posted += len(ws)
	} else if s == w.honest {
		w.t.Fatal(err)
	}
}

// others describes the state that the misbehaving peer must not change.
func (w *peerFixture) others() string {
	w.p.mu.Lock()
	defer w.p.mu.Unlock()
	s := w.honest
	text := fmt.Sprintf("state %d why %v rails %d last %d offers %d waiting %d regions %v grants %d announced %v unconfirmed %d;", s.State, s.Why, s.rails, s.last,
		len(s.offers), len(s.asked), slices.Sorted(maps.Keys(s.memory)), len(s.grants), s.announced, len(s.unconfirmed))
	for _, st := range s.stripes {
		text += fmt.Sprintf(" stripe %d live %v ending %v credit %d", st.number, st.live, st.ending, st.credit)
	}
	for _, id := range []byte{forHonest, revokedForHonest} {
		if e := w.p.grants[rdma.GrantID(idOf(id))]; e != nil {
			text += fmt.Sprintf("; grant %d of %s announced %v revoked %v unconfirmed %v %v arrived %v", id, e.Peer, e.announced == s, e.revoked, e.expected == nil, e.expected, e.arrived)
		}
	}
	return text + fmt.Sprintf("; %d sessions %d regions hung %v", len(w.p.core.Sessions), len(w.p.memory), w.p.hung)
}

func TestReasonSentToThePeerIsTruncated(t *testing.T) {
	if got := reason(errors.New(strings.Repeat("ü", reasonMost))); got != strings.Repeat("ü", reasonMost/2) {
		t.Errorf("got %d bytes", len(got))
	}
	if got := reason(errors.New("x" + strings.Repeat("ü", reasonMost))); got != "x"+strings.Repeat("ü", reasonMost/2-1) {
		t.Errorf("a UTF-8 sequence was split: got %q", got[len(got)-4:])
	}
}

// feed delivers every message, even after one has ended the session. After each message it checks
// that the result of w.others is unchanged.
func (w *peerFixture) feed(frames []*control.Frame) {
	before := w.others()
	for _, f := range frames {
		if err := w.s.on(f); err != nil {
			if len(err.Error()) > textMost {
				w.t.Fatalf("the error has %d bytes: %.100s", len(err.Error()), err)
			}
			w.s.Fail(err)
		}
		w.post(w.s, asked)
		fakeSettle(w.s)
		for _, x := range fakeSent(w.t, w.s) {
			if n := proto.Size(x); n > textMost {
				w.t.Fatalf("the peer was sent a %T of %d bytes", x.GetBody(), n)
			}
		}
		if after := w.others(); after != before {
			w.t.Fatalf("%v:\nbefore %s\nafter  %s", f, before, after)
		}
	}
}

// end ends both sessions, and checks that nothing is left of them and that each write
// completed once.
func (w *peerFixture) end() {
	fakeEnd(w.s)
	fakeEnd(w.honest)
	done, closed := map[rdma.WriteID]int{}, map[byte]int{}
	for _, ev := range fakeEvents(w.p) {
		switch ev := ev.(type) {
		case rdma.Completed:
			if done[ev.ID]++; done[ev.ID] > 1 {
				w.t.Errorf("write %d completed twice", ev.ID)
			}
		case rdma.Disconnected:
			if ev.Session.Peer != "peer" {
				w.t.Errorf("got %+v", ev)
			}
		case rdma.Stale:
			if ev.Peer != "peer" {
				w.t.Errorf("got %+v", ev)
			}
		case rdma.Revoked:
			if ev.Closed {
				closed[ev.Grant[0]]++
			}
		case rdma.Connected:
		default:
			w.t.Errorf("got %T %+v", ev, ev)
		}
	}
	if !maps.Equal(closed, map[byte]int{revokedForHonest: 1, revokedForPeer: 1}) {
		w.t.Errorf("close counts by grant are %v, want one for each revoked grant", closed)
	}
	if len(done) != w.posted {
		w.t.Errorf("%d of %d writes completed", len(done), w.posted)
	}
	if err := w.p.Deregister(w.source); err == nil {
		w.t.Error("Deregister succeeded on granted memory")
	}
	for id, e := range w.p.grants {
		if e.announced != nil {
			w.t.Errorf("grant %s is still announced to an ended session", id)
		}
		w.p.Revoke(id)
	}
	if err := w.p.Deregister(w.source); err != nil {
		w.t.Error(err)
	}
	if err := w.memory.Close(); err != nil {
		w.t.Error(err)
	}
	w.nic.mu.Lock()
	defer w.nic.mu.Unlock()
	if w.nic.live != 0 || w.nic.known != 0 {
		w.t.Errorf("%d queue pairs and %d registrations are left", w.nic.live, w.nic.known)
	}
	if w.p.core.Tags.InFlight(7) != 0 || len(w.p.hung) != 0 {
		w.t.Errorf("%d writes are in flight, hung sessions: %v", w.p.core.Tags.InFlight(7), w.p.hung)
	}
}
