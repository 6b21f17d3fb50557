package engine

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transfer"
	"kvferry/transport/rdma"
)

var aReason = messages.NewCause(messages.CauseKind_CAUSE_PEER_LOST, "a reason", "a peer")

// play runs one command. The field "silently" hides its effects.
func (p *player) play(args []string) {
	if len(args) == 0 {
		return
	}
	f := fields{}
	for _, a := range args[1:] {
		name, value, _ := strings.Cut(a, "=")
		f[name] = value
	}
	if before := p.output; f.has("silently") {
		defer func() { p.output = before }()
	}
	switch name := args[0]; name {
	case "engine":
		p.engine(f)
	case "tick":
		p.now = p.now.Add(f.duration("after", 0))
		p.step(Tick{})
	case "wait": // without a tick
		p.now = p.now.Add(f.duration("for", 0))
	case "run": // with the ticks that the machine asks for
		end := p.now.Add(f.duration("for", 0))
		for at := p.m.Deadline(); !at.IsZero() && !at.After(end); at = p.m.Deadline() {
			p.now = at
			p.step(Tick{})
		}
		p.now = end
	case "repeat": // the rest of the line, once a second
		for range number(args[1]) {
			p.play([]string{"run", "for=1s", "silently"})
			for command := range strings.SplitSeq(strings.Join(args[2:], " "), " and ") {
				p.play(strings.Fields(command))
			}
		}
	case "answers": // from now on, a node answers every contact
		p.answered = true
	case "denies": // from now on, prefill answers every inquiry, and has no request
		p.denies = true
	case "idle":
		p.logf("idle %v", p.m.Idle())
	case "count":
		h := p.m.Holding()
		p.logf("%d rooms, %d pages, next tick %s", max(len(p.m.handles), len(p.m.requests)), h.PagesTotal-h.PagesFree+h.SlotsTotal-h.SlotsFree, p.until(p.m.Deadline()))
	default:
		for _, source := range []func(string, fields) Event{p.pooledCall, p.namingCall, p.ofRoom, p.ofPeer, p.ofNode} {
			if ev := source(name, f); ev != nil {
				p.step(ev)
				return
			}
		}
		p.t.Fatalf("no command %q", name)
	}
}

func (p *player) step(ev Event) {
	effects := p.m.Step(p.now, ev)
	for _, e := range effects {
		p.describe(e)
	}
	p.checkInspection()
	for _, e := range effects {
		if to, ok := e.(*ToPeer); ok && p.denies {
			p.deny(to)
		}
	}
}

func (p *player) deny(to *ToPeer) {
	if m := to.Body.(*messages.Room); m.GetInquire() != nil {
		p.step(&FromPeer{Node: to.Node, Body: messages.NewRoom(m.ID(), m.GetTo().Engine(), m.GetFrom().Engine(), &messages.Inquired{})})
	}
}

func (f fields) room() messages.RoomID {
	return messages.RoomID{Room: uint64(f.number("room", 0)), Attempt: uint32(f.number("attempt", 0))}
}

func (f fields) prompt() transfer.Prompt {
	return transfer.Prompt{Length: uint64(f.number("length", 8)), Hash: strings.TrimPrefix(cmp.Or(f["hash"], "h"), "none"), Limit: f.duration("limit", 10*time.Second)}
}

func (p *player) pooledCall(name string, f fields) Event {
	if p.m.naming() {
		return nil
	}
	id, prompt, handle := f.room(), f.prompt(), Handle(f.number("handle", 1))
	opened := func(o *Opened, err error) {
		if err != nil {
			p.logf("refused (%s): %v", err.(*RefusedError).Kind, err)
		} else {
			p.logf("opened room %s: pages%s", id, describePages(o.At.Tables))
		}
	}
	ended := func(e *Ended) { p.logf("ended room %s: %s", id, cmp.Or(e.Outcome.GetCause().GetText(), "complete")) }
	switch name {
	case "open":
		return &OpenSend{Room: id, Handle: handle, Tokens: prompt.Length, Wait: prompt.Limit, Opened: opened, Ended: ended}
	case "receive":
		return &OpenReceive{Room: id, Handle: handle, Prefill: "p", PrefillDP: f.number("dp", 0), Length: prompt.Length, Wait: prompt.Limit, Opened: opened, Ended: ended}
	case "chunk":
		return &SendChunk{Room: id, Handle: handle, To: uint64(f.number("to", 8)), Whole: true}
	case "abort":
		return &AbortRoom{Room: id, Handle: handle, Reason: "the caller gave up"}
	case "free":
		return &FreePages{Room: id, Handle: handle}
	}
	return nil
}

func (p *player) namingCall(name string, f fields) Event {
	room, prompt, handle := f.room().Room, f.prompt(), Handle(f.number("handle", 0))
	switch name {
	case "open":
		return Open{
			Handle: handle, Room: room, Length: prompt.Length, Hash: prompt.Hash, Limit: prompt.Limit,
			Lease: f.duration("lease", 0), StarvedLease: f.duration("starved", 0), GrantedLimit: f.duration("then", 0),
			Deferred: f.has("deferred"),
		}
	case "begin":
		return Begin{handle}
	case "watch":
		return Watch(p.namingCall("receive", f).(Receive))
	case "expect":
		return Expect{Room: room, Prefill: f.prefill(), Limit: prompt.Limit}
	case "alive":
		return Alive{}
	case "stepped":
		return Stepped{}
	case "starved", "rationed", "fed":
		return Starved{Full: name == "starved", Rationed: name == "rationed"}
	case "chunk":
		return Chunk{Handle: handle, Tokens: uint64(f.number("to", 8)), Pages: f.pages("pages"), Layers: f.number("layers", 0), Last: f.has("last"), Value: f["value"]}
	case "receive":
		return Receive{
			Handle: handle, Room: room, Prefill: f.prefill(), Length: prompt.Length, Prefix: uint64(f.number("prefix", 0)),
			Pages: f.pages("pages"), Slot: uint32(f.number("slot", 0)), Hash: prompt.Hash, Limit: prompt.Limit, Opened: f.has("opened"),
			Concurrent: f.has("concurrent"), OpenedLimit: f.duration("then", 0),
		}
	case "abort":
		return Abort{Handle: handle, Reason: "the caller gave up", Room: room, Prefill: f.prefill()}
	case "freed":
		return Freed{Handle: handle}
	}
	return nil
}

// ofRoom returns what a room or the transport would report.
func (p *player) ofRoom(name string, f fields) Event {
	id := f.room()
	report := func(effects ...transfer.Effect) Event {
		return &RoomEffects{Room: id, Effects: effects, bytes: 64, elected: f.has("paired")}
	}
	end := func(o *messages.Outcome) Event {
		return report(transfer.Record{Outcome: o}, transfer.Finish{Outcome: o, Value: f["value"]})
	}
	switch name {
	case "granted":
		return report(transfer.Granted{})
	case "announced":
		return report(transfer.Announced{})
	case "complete":
		return end(&messages.Outcome{Complete: true})
	case "failed":
		return end(&messages.Outcome{Cause: aReason})
	case "aborted":
		return end(&messages.Outcome{Cause: p.m.cause(messages.CauseKind_CAUSE_ABORTED, "the caller gave up")})
	case "quiet": // a room that has an outcome also exits
		if r := p.m.Rooms[id]; r == nil || r.Outcome == nil {
			return report(transfer.ReleasePages{})
		}
		p.step(report(transfer.ReleasePages{}, transfer.Closed{}))
		return &RoomExited{&Room{ID: id}}
	case "crash":
		return &RoomExited{&Room{
			ID: id, voted: f.has("voted"), grants: make([]grant, f.number("grants", 0)), granters: []messages.Engine{{}}, unsettled: f.number("writes", 0),
		}}
	case "quiesced":
		return &RoomQuiesced{Room: id}
	case "revoked":
		return &GrantRevoked{Room: id, Closed: f.has("closed")}
	}
	return nil
}

// peer returns the peer engine of a command. The field "p" or "d" names its instance. The fields "dp"
// and "pp" give its rank.
func (f fields) peer() messages.Engine {
	return messages.Engine{Instance: cmp.Or(f["p"], f["d"]), Rank: kv.Rank{DP: f.number("dp", 0), PP: f.number("pp", 0)}}
}

// ofPeer returns a message of another engine.
func (p *player) ofPeer(name string, f fields) Event {
	body := map[string]any{
		"offered":     &messages.Offered{Length: f.prompt().Length, Hash: []byte(f.prompt().Hash)},
		"found":       &messages.Inquired{Known: true, Turn: uint64(f.number("turn", 0))},
		"absent":      &messages.Inquired{Crowded: f.has("crowded")},
		"unclaimed":   &messages.Inquired{Known: true, Unclaimed: true},
		"queued":      &messages.Inquired{Waiting: true},
		"refused":     &messages.Inquired{Known: true, Failed: aReason},
		"given-up":    &messages.Inquired{Failed: aReason},
		"inquire":     &messages.Inquire{Length: f.prompt().Length, Queue: messages.Inquire_Queue(messages.Inquire_Queue_value[f["queue"]])},
		"expected":    &messages.Inquire{Expected: messages.Inquire_QUEUED, StepAgeNs: f.duration("step-age", 0).Nanoseconds()},
		"standing":    &messages.Inquire{Expected: messages.Inquire_STANDING},
		"grant":       &messages.Grant{},
		"dropped":     &messages.Dropped{Cause: aReason},
		"peer-failed": &messages.Failed{Cause: aReason, Voted: f.has("voted")},
	}[name]
	if body == nil {
		return nil
	}
	return &FromPeer{Node: messages.Node{Name: f.peer().Instance}, Body: messages.NewRoom(f.room(), f.peer(), p.m.self, body)}
}

// ofNode returns an event of the registry or the supervisor.
func (p *player) ofNode(name string, f fields) Event {
	prefill, decode := f["p"], cmp.Or(f["d"], "d")
	switch name {
	case "seen":
		return p.see(f)
	case "fits":
		if p.m.prefills[prefill] == nil {
			p.step(p.see(f))
		}
		d := kv.Deployment{Model: testModel(fields{}), TP: 1, PP: 2, DP: 1, PageTokens: 2, Layout: kv.NHD}
		from, pages := d, uint32(f.number("smallest", 8))
		from.DP = f.number("dp", 1)
		return &pairing.PairUp{Pairing: &messages.Pairing{
			Prefill: prefill, Decode: decode, Fit: kv.MatchDeployments(&from, &d, pages, pages),
			PrefillEngine: members(prefill, from.DP, f.number("ranks", 2)), DecodeEngine: members(decode, 1, f.number("receivers", 1)),
		}}
	case "unfit":
		return &PairUnfit{Prefill: prefill, Decode: decode, Cause: aReason, Found: &pairing.PairUnfit{Reasons: []*messages.Reason{{Field: "layout", Text: "they differ"}}}}
	case "unknown":
		return &PairUnfit{Prefill: prefill, Decode: decode}
	case "apart":
		return &pairing.PairDown{Prefill: prefill, Decode: decode, Cause: aReason}
	case "waits":
		return &PairWaiting{Prefill: prefill, Decode: decode, Why: "a link is suspect"}
	case "suspect", "trusted":
		return &pairing.LinkSuspect{Node: messages.Node{Name: prefill}, Suspect: name == "suspect"}
	case "lost":
		return &pairing.EngineLost{Engine: f.peer(), Cause: aReason}
	case "silent": // the engines of an instance, by their DP ranks
		ev := &pairing.SilentEngines{}
		for dp := range strings.FieldsFuncSeq(f["dps"], func(r rune) bool { return r == ',' }) {
			ev.Engines = append(ev.Engines, messages.Engine{Instance: f["of"], Rank: kv.Rank{DP: number(dp), PP: 1}})
		}
		return ev
	case "limits":
		return &StallLimits{After: time.Second, Share: 75, Silence: f.duration("silence", 0)}
	case "draining":
		return Draining{}
	case "stopping":
		return Stopped{}
	}
	return nil
}

// see shows a prefill instance to the node's Drops, and returns the event for the Machine.
func (p *player) see(f fields) Event {
	s := &pairing.Seen{Instance: f["p"]}
	if !f.has("gone") {
		s.Addresses, s.DP, s.Members = strings.Split(f["at"], ","), f.number("dp", 1), members(f["p"], f.number("dp", 1), f.number("ranks", 2))
	}
	for sent := range slices.Chunk(p.drops.Step(p.now, s), f.number("ranks", 2)) {
		m := sent[0].Body.(*messages.Room)
		p.describeDrop(m.ID(), m.GetDropped().GetCause(), sent)
	}
	return s
}

func members(instance string, dps, pps int) (all []messages.Member) {
	for dp := range dps {
		for pp := range pps {
			all = append(all, messages.Member{Engine: messages.Engine{Instance: instance, Rank: kv.Rank{DP: dp, PP: pp}}, Node: messages.Node{Name: instance}})
		}
	}
	return all
}

func (p *player) until(at time.Time) string {
	if at.IsZero() {
		return "never"
	}
	return "in " + at.Sub(p.now).String()
}

func testModel(f fields) kv.Model {
	k := kv.Component{Name: "k", Kind: kv.Paged, Layers: []int{0, 1}, Heads: 1, HeadBytes: 2, DType: kv.UINT8}
	m, near, state := kv.Model{ID: "m", Components: []kv.Component{k}}, k, k
	if near.Name, near.Window = "near", uint64(f.number("window", 0)); near.Window > 0 {
		m.Components = append(m.Components, near)
	}
	if state.Name, state.Kind = "state", kv.Slot; f.has("slots") {
		m.Components = append(m.Components, state)
	}
	return m
}

// engine starts a Machine with 8 pages of 2 tokens, and 4 pages for a window. Without the field
// "pooled" it names its own pages. With the field "pp" it is one of two ranks.
func (p *player) engine(f fields) {
	d := kv.Deployment{Model: testModel(f), TP: 1, PP: 1, DP: 1, PageTokens: 2, Layout: kv.NHD, Slots: uint32(f.number("slots", 0))}
	if f.has("pp") {
		d.PP = 2
	}
	layout, reasons := d.Instance(8)
	if len(reasons) > 0 {
		p.t.Fatal(reasons)
	}
	for _, s := range layout.Engines[0].Shards {
		for i := range s.Layers {
			if s.Component == "near" {
				s.Layers[i].Pages = 4
			}
		}
	}
	c := Config{
		Self: messages.Engine{Instance: "d", Rank: kv.Rank{PP: f.number("pp", 0)}}, Role: messages.Role_ROLE_DECODE, Layout: layout, Ring: f.has("ring"),
		NewTag: func() uint64 { return 0 }, NewGrantID: func() rdma.GrantID { return rdma.GrantID{} },
	}
	limits := Limits{StalledShare: f.number("stalled-share", 0), Waiting: f.number("waiting", 0), Rooms: f.number("rooms", 0), UnopenedRooms: f.number("unopened", 0)}
	c.Rooms, _ = transfer.Limits{}.Resolve()
	if f.has("prefill") {
		c.Self.Instance, c.Role = "p", messages.Role_ROLE_PREFILL
	}
	if f.has("pooled") {
		c.MetaRows = 16
		c.Limits, _ = limits.Resolve()
	} else {
		c.Limits, _ = ResolveNaming(limits)
		c.Naming = &Naming{ValueBytes: f.number("value", 0), Layers: f.number("layers", 0), Hashes: f.has("hashes"), Offers: f.has("offers")}
		c.Naming.Contacts = contacts{p, contactErrors[f["contacts"]]}
	}
	for n := range 3 {
		if name := fmt.Sprintf("held%d", n+1); f.has(name) {
			c.Naming.Held = append(c.Naming.Held, Held{Handle: Handle(101 + n), Pages: f.pages(name)})
		}
	}
	p.m, p.drops = New(c), NewDrops()
	p.answered, p.denies = false, false
	p.step(Attached{})
}

var contactErrors = map[string]error{
	"refused": errors.New("it is not allowed"), "unanswered": ErrNoAnswer, "closed": errors.Join(ErrNoAnswer, ErrRefused), "held": ErrHeldBack,
	"slow-lookup": ErrLookupRuns, "failed-lookup": ErrLookupFailed,
}

// contacts logs what the machine asks of its node.
type contacts struct {
	*player
	err error
}

func (c contacts) Meet(address string) error {
	c.logf("contact %s", address)
	if c.answered {
		return nil
	}
	return c.err
}

func (c contacts) Met(string) bool { return c.answered }

func (c contacts) Alone() { c.logf("warn that no prefill instance is known") }

func (c contacts) Unmet(address string, why error) { c.logf("warn of %s: %v", address, why) }
