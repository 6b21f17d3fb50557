package engine

import (
	"fmt"
	"strings"
	"testing"

	"kvferry/messages"
	"kvferry/transfer"
)

// senderIn is a sender that only has a state.
type senderIn struct {
	roomMachine
	state transfer.SenderState
}

func (s senderIn) State() string { return s.state.String() }

// A sender votes once it has sent Done or ExcusedAck to every receiver. Either message may be the last.
func TestRoomNotesTheVoteOfASender(t *testing.T) {
	for _, last := range []any{&messages.Done{}, &messages.ExcusedAck{}} {
		for _, state := range []transfer.SenderState{transfer.SenderWriting, transfer.SenderVoted} {
			r := &Room{machine: senderIn{state: state}}
			if r.send(transfer.Send{Body: last}); r.voted != (state == transfer.SenderVoted) {
				t.Errorf("%T in state %s: voted is %v", last, state, r.voted)
			}
		}
	}
}

// If writes of a crashed sender may still land, the cleanup sender that replaces it never sends Quiet.
func TestCleanupWithholdsQuiet(t *testing.T) {
	for writes, want := range []int{1, 0} {
		p := &player{t: t}
		for _, command := range []string{"engine pooled prefill", "fits p=p d=d", "open room=1", "grant room=1 d=d", fmt.Sprint("crash room=1 writes=", writes)} {
			p.play(strings.Fields(command))
		}
		r := p.m.Step(p.now, &RoomQuiesced{Room: messages.RoomID{Room: 1}})[0].(StartRoom).Room
		if r.send(transfer.Send{Body: &messages.Quiet{}}); len(r.out) != want {
			t.Errorf("%d unsettled writes: got %d effects for Quiet, want %d", writes, len(r.out), want)
		}
	}
}
