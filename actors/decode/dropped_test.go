package decode_test

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/actors"
	"kvferry/actors/decode"
	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
)

// The decider can drop a room before it grants: the caller aborts, the pages are invalid, or no
// prefill instance has the room. A sibling rank that has received all its data then gets the outcome
// without waiting for its time limit.
func TestSiblingsGetTheOutcomeOfARoomThatTheDeciderDropped(t *testing.T) {
	limit := 100 * time.Millisecond
	for name, calls := range map[string][]engine.Call{
		"never requested":         {engine.Abort{Handle: 1, Reason: "its caller gave up", Room: 7}},
		"aborted":                 {engine.Receive{Handle: 1, Room: 7, Prefill: engine.Prefill{DP: -1}, Length: 2, Pages: pages(0), Limit: time.Minute}, engine.Abort{Handle: 1, Reason: "its caller gave up"}},
		"wrong pages":             {engine.Receive{Handle: 1, Room: 7, Length: 2, Pages: pages(99), Limit: time.Minute}},
		"no prefill has the room": {engine.Receive{Handle: 1, Room: 7, Prefill: engine.Prefill{DP: -1}, Length: 2, Pages: pages(0), Limit: limit}},
	} {
		t.Run(name, func(t *testing.T) {
			system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
			defer system.Shutdown()
			sent := make(chan *messages.Room, 16)
			peer := system.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
				if m, ok := c.Message().(*actors.ToPeer); ok {
					sent <- m.Body.(*messages.Room)
				}
			}))
			notices := make(chan engine.Notice, 16)
			self, sibling := messages.Engine{Instance: "d"}, messages.Engine{Instance: "d", Rank: kv.Rank{TP: 1}}
			missing := actor.NewPID(system.Address(), "missing")
			props, err := decode.New(actors.EngineConfig{
				Env:  &actors.Env{System: system, Clock: actors.RealClock{}, Log: zap.NewNop()},
				Self: self, Node: messages.Node{Name: "n"}, Layout: layout(t),
				Registry: missing, Transport: missing, Peer: func(messages.Node) *actor.PID { return peer }, Attached: func(error) {},
				Own: &actors.Own{Tell: func(w engine.Notice) { notices <- w }},
			})
			if err != nil {
				t.Fatal(err)
			}
			spawned := make(chan *actor.PID, 1)
			system.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
				if _, ok := c.Message().(*actor.Started); ok {
					spawned <- c.Spawn(props)
				}
			}))
			decider := <-spawned
			for _, call := range calls {
				system.Root.Send(decider, call)
			}
			if _, asked := calls[0].(engine.Receive); asked {
				for {
					if _, ok := (<-notices).(engine.Quiet); ok {
						break
					}
				}
			}
			system.Root.Send(decider, &actors.FromPeer{
				Node: messages.Node{Name: "other"}, Body: messages.NewRoom(messages.RoomID{Room: 7}, sibling, self, &messages.Landed{}),
			})
			select {
			case m := <-sent:
				o, ok := m.Unwrap().(*messages.Outcome)
				if !ok || o.GetComplete() || o.GetCause().GetText() == "" || strings.Contains(o.GetCause().GetText(), "completed") {
					t.Errorf("the sibling got %v, want the cause of the failure", m)
				}
			case <-time.After(10 * time.Second):
				t.Error("the sibling got no outcome")
			}
		})
	}
}

func pages(page uint32) []kv.PoolTable {
	return []kv.PoolTable{{PageTable: kv.PageTable{Pages: []uint32{page}}}}
}

func layout(t *testing.T) *kv.Instance {
	t.Helper()
	d := kv.Deployment{
		Model: kv.Model{ID: "m", Components: []kv.Component{{Name: "k", Kind: kv.Paged, Layers: []int{0}, Heads: 2, HeadBytes: 2, DType: kv.UINT8}}},
		TP:    2, PP: 1, DP: 1, PageTokens: 2, Layout: kv.NHD,
	}
	i, reasons := d.Instance(8)
	if len(reasons) > 0 {
		t.Fatal(reasons)
	}
	return i
}
