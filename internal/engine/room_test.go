package engine

import (
	"testing"

	"kvferry/messages"
	"kvferry/transfer"
)

// senderIn is a sender that only has a state.
type senderIn struct {
	transfer.Machine
	state transfer.SenderState
}

func (s senderIn) State() string { return s.state.String() }

// A sender votes when its last receiver is done or has excused it, whichever comes last.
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
