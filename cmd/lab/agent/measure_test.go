package agent

import (
	"context"
	"fmt"
	"maps"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/cmd/lab/pattern"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
)

func TestRatesExcludeTheRampUp(t *testing.T) {
	began := time.Unix(1000, 0)
	const d = 10 * time.Second
	var all []sample
	for i := range 2000 { // one every 5 ms, from second 1 until after the round
		all = append(all, sample{began.Add(time.Second + time.Duration(i)*5*time.Millisecond), time.Duration(i%100) * time.Microsecond})
	}
	f := summarize(all, began, d)
	if f.PerS != 200 || f.P50 != 49*time.Microsecond || f.P99 != 98*time.Microsecond {
		t.Errorf("%+v", f)
	}
	f = summarize(all[:50], began, d) // too few samples, so all are used
	if want := 50 / 1.245; math.Abs(f.PerS-want) > 1e-9 || f.P50 != 24*time.Microsecond {
		t.Errorf("%+v, want %v", f, want)
	}
	if f = summarize(nil, began, d); !reflect.DeepEqual(f, Measurement{}) {
		t.Errorf("%+v", f)
	}
}

func TestMessagesOfEveryTypeAreCounted(t *testing.T) {
	type inner struct{}
	type wrapper struct {
		Body    any
		Effects []any
	}
	counter := &messageCounter{counts: map[string]uint64{}}
	counter.on.Store(true)
	receive := counter.middleware(func(actor.ReceiverContext, *actor.MessageEnvelope) {})
	ping := &messages.Envelope{Body: &messages.Envelope_Ping{}}
	for _, m := range []any{7, nil, ping, wrapper{}, (*wrapper)(nil), &wrapper{inner{}, []any{&inner{}, "x"}}} {
		receive(rootContext{}, &actor.MessageEnvelope{Message: m})
	}
	want := map[string]uint64{"root <- int": 1, "root <- <nil>": 1, "root <- Envelope Ping": 1, "root <- wrapper": 2, "root <- wrapper inner inner string": 1}
	if got := counter.stop(); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

type rootContext struct{ actor.ReceiverContext }

func (rootContext) Self() *actor.PID { return actor.NewPID("", "kvferry") }

// emptyRoom ends immediately without transferring anything.
type emptyRoom struct{ result node.Result }

func (emptyRoom) Place() kv.Placement                         { return kv.AllTokens(kv.PageTable{Pages: []uint32{0}}, 0) }
func (emptyRoom) Abort(string)                                {}
func (emptyRoom) Chunk(uint64)                                {}
func (emptyRoom) Free()                                       {}
func (r emptyRoom) Wait(context.Context) (node.Result, error) { return r.result, nil }

func TestLoopsReportWrongBytesAndFailedRooms(t *testing.T) {
	layout, _ := attachDecode.Engine.Deployment.Instance(1)
	cache, err := pattern.NewCache("test", layout, kv.Rank{})
	if err != nil {
		t.Fatal(err)
	}
	defer cache.Close()
	room := emptyRoom{node.Result{Complete: true}}
	l := Loop{Load: Load{InFlight: 2, Tokens: 16, Check: true}, Cache: cache}
	l.Open = func(context.Context, node.ReceiveRequest) (Room, error) { return room, nil }
	if _, err := l.Receive(t.Context()); !strings.Contains(fmt.Sprint(err), "wrong bytes") {
		t.Errorf("got %v, want wrong bytes", err)
	}
	l.Check, room.result = false, node.Result{Cause: "peer lost"}
	_, receiveErr := l.Receive(t.Context())
	_, sendErr := l.Send(t.Context(), func(ctx context.Context) (uint64, error) {
		<-ctx.Done()
		return 0, ctx.Err()
	})
	for _, err := range []error{receiveErr, sendErr} {
		if !strings.Contains(fmt.Sprint(err), "peer lost") {
			t.Errorf("got %v, want peer lost", err)
		}
	}
}

// Decode never asks for the rooms that prefill opens ahead. With the node's default wait, they would fail a slow round.
func TestPrefillOpensRoomsWithTheWaitOfItsLoad(t *testing.T) {
	l := Loop{Load: Load{InFlight: 1, Wait: time.Minute}}
	l.Open = func(_ context.Context, q node.ReceiveRequest) (Room, error) {
		if q.Wait != l.Wait {
			t.Errorf("room %d: got the wait %v, want %v", q.Room, q.Wait, l.Wait)
		}
		return nil, node.ErrInvalid
	}
	_, err := l.Send(t.Context(), func(context.Context) (uint64, error) { return 1, nil })
	if err == nil {
		t.Error("no room was opened")
	}
}
