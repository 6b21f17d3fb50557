package transfer

import (
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// verified is a room of two chunks between two engines that verify. Each sum is the number of its bytes.
type verified struct {
	now    time.Time
	sender *Sender
	recv   *Receiver
	queue  []delivery
	tamper func(to Machine, ev Event) Event // nil drops the event
	cause  *messages.Cause
}

type delivery struct {
	to Machine
	ev Event
}

func runVerified(t *testing.T, tamper func(v *verified, to Machine, ev Event) Event) *verified {
	model := kv.Model{ID: "m", Components: []kv.Component{
		{Name: "k", Kind: kv.Paged, Layers: []int{0}, Heads: 1, HeadBytes: 4, DType: kv.UINT8},
		{Name: "v", Kind: kv.Paged, Layers: []int{0}, Heads: 1, HeadBytes: 2, DType: kv.UINT8},
	}}
	d := kv.Deployment{Model: model, TP: 1, PP: 1, DP: 1, PageTokens: 4, Layout: kv.NHD, MetaRows: 1, MetaRowBytes: 64}
	fit, regions := kv.MatchDeployments(&d, &d, 2, 2), []*messages.Region{{Verify: messages.Verify_VERIFY_ALL}}
	p, r, id := messages.Engine{Instance: "p"}, messages.Engine{Instance: "d"}, messages.RoomID{Room: 1}
	paired := Paired{Pairing: &messages.Pairing{Fit: fit, Prefill: "p", Decode: "d",
		PrefillEngine: []messages.Member{{Engine: p, Kv: &fit.Prefill().Engines[0], Regions: regions}},
		DecodeEngine:  []messages.Member{{Engine: r, Kv: &fit.Decode().Engines[0], Regions: regions}},
	}}
	limits, _ := Limits{}.Resolve()
	pages, v := kv.AllTokens(kv.PageTable{Pages: pageList(2)}, 0), &verified{now: time.Unix(1, 0)}
	v.sender, _ = NewSender(v.now, SenderConfig{Self: p, Room: id, Limits: limits, Announced: true})
	var err error
	v.recv, _, err = NewReceiver(v.now, ReceiverConfig{
		Self: r, Room: id, Limits: limits, Prefill: "p", Length: 8, At: pages, NewGrantID: func() rdma.GrantID { return rdma.GrantID{1} },
	})
	if err != nil {
		t.Fatal(err)
	}
	v.tamper = func(to Machine, ev Event) Event { return tamper(v, to, ev) }
	v.queue = []delivery{{v.sender, paired}, {v.recv, paired}, {v.sender, Chunk{To: 5, Source: pages}}, {v.sender, Chunk{From: 5, To: 8, Source: pages, Last: true}}}
	v.run()
	return v
}

func (v *verified) run() {
	generation, arrival := rdma.Generation{Number: 1}, rdma.Arrival{Count: 1}
	for ; len(v.queue) > 0; v.queue = v.queue[1:] {
		at, ev := v.queue[0].to, v.tamper(v.queue[0].to, v.queue[0].ev)
		if ev == nil {
			continue
		}
		put := func(to Machine, ev Event) { v.queue = append(v.queue, delivery{to, ev}) }
		for _, effect := range at.Step(v.now, ev) {
			switch e := effect.(type) {
			case Send:
				if at == v.sender {
					put(v.recv, Received{From: v.sender.self, Body: e.Body})
				} else {
					put(v.sender, Received{From: v.recv.self, Body: e.Body})
				}
			case InstallGrant:
				put(at, GrantInstalled{Grant: e.Grant})
			case Revoke:
				put(at, Revoked{Grant: e.Grant, Closed: true})
			case Quiesce:
				put(at, Quiesced{})
			case ReadMeta:
				put(at, MetaRead{Room: v.recv.id})
			case Post:
				put(v.recv, Arrived{Grant: e.Grant, Generation: generation, Arrival: arrival, Bytes: e.Bytes})
				put(at, Written{Write: e.Write, Generation: generation, Outcome: rdma.Landed, Arrivals: []rdma.Arrival{arrival}, Path: "ring", Provider: "tcp"})
			case Sum:
				sums := map[string]uint64{}
				for _, c := range e.Rows {
					for _, x := range c.Tensors {
						sums[x.Component] += uint64(len(c.Units)) * x.Rows * x.Bytes
					}
				}
				put(at, Summed{Grant: e.Grant, Sums: sums})
			case Finish:
				v.cause = e.Outcome.GetCause()
			}
		}
	}
}

func TestADoneMustHaveExactlyTheRightSums(t *testing.T) {
	for want, change := range map[string]func([]*messages.Sum) []*messages.Sum{
		"unspecified: ": func(s []*messages.Sum) []*messages.Sum { return s },
		"corrupt: the metadata row from p/tp0 arrived changed at d/tp0, by ring over tcp": func(s []*messages.Sum) []*messages.Sum { s[0].Sum++; return s },
		"corrupt: component v from p/tp0 arrived changed at d/tp0, by ring over tcp":      func(s []*messages.Sum) []*messages.Sum { s[2].Sum++; return s },
		`sums of [], want those of ["" "k" "v"]`:                                          func([]*messages.Sum) []*messages.Sum { return nil },
		`sums of ["" "k"], want`:                                                          func(s []*messages.Sum) []*messages.Sum { return s[:2] },
		`sums of ["" "k" "v" ""], want`:                                                   func(s []*messages.Sum) []*messages.Sum { return slices.Repeat(s, 1000) },
	} {
		v := runVerified(t, func(_ *verified, _ Machine, ev Event) Event {
			if m, ok := ev.(Received); ok {
				if done, ok := m.Body.(*messages.Done); ok {
					done.Sums = change(done.Sums)
				}
			}
			return ev
		})
		got := v.cause.GetKind().Name() + ": " + v.cause.GetText()
		if !strings.Contains(got, want) || strings.HasPrefix(want, "sums") != strings.HasPrefix(got, "protocol") || v.sender.outcome == nil || v.recv.State() != "closed" {
			t.Errorf("got %q in the states %s and %s, want %q", got, v.sender.State(), v.recv.State(), want)
		}
	}
}

func TestASumMayTakeLongerThanLocalButNotThanTheRoom(t *testing.T) {
	for wait, want := range map[time.Duration]string{25 * time.Second: "", time.Hour: "has not checksummed its cache within the limit"} {
		var held []delivery
		v := runVerified(t, func(v *verified, to Machine, ev Event) Event {
			if _, ok := ev.(Summed); ok && to == v.recv && held == nil {
				held = append(held, delivery{to, ev})
				return nil
			}
			return ev
		})
		if got := v.recv.WaitsFor(); got != "d/tp0 to checksum its cache" {
			t.Errorf("the receiver waits for %q", got)
		}
		v.now, v.queue = v.now.Add(wait), append([]delivery{{v.recv, Tick{}}}, held...)
		if v.run(); (v.cause == nil) != (want == "") || !strings.Contains(v.recv.cause.GetText(), want) || v.recv.State() != "closed" {
			t.Errorf("after %v: got %v in the state %s, want %q", wait, v.cause, v.recv.State(), want)
		}
	}
}

// The first chunk's sum is ordered, and the second chunk fails the room before anything is posted.
func TestASenderThatHasOnlySummedWaitsUntilItsPagesAreQuiet(t *testing.T) {
	v := runVerified(t, func(_ *verified, _ Machine, ev Event) Event {
		switch e := ev.(type) {
		case Chunk:
			if e.Last {
				e.Source = kv.AllTokens(kv.PageTable{Pages: []uint32{0, 99}}, 0)
			}
			return e
		case Quiesced:
			return nil
		}
		return ev
	})
	if s := v.sender; s.posted || !s.summed || s.State() != "draining" {
		t.Errorf("posted: %t, summed: %t, state: %s; want a sender that has only summed, and is draining", s.posted, s.summed, s.State())
	}
}
