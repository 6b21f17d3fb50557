package node

import (
	"testing"

	"kvferry/actors"
)

func TestOnlyDeadLettersOfRoomsAndOfOtherProgramsGoUncounted(t *testing.T) {
	var names actors.Names
	for id, want := range map[string]bool{
		names.Registry():             true,
		names.Peer("room-1"):         true,
		names.Engine("room-1"):       true,
		names.Room("room-1", 7, 0):   false,
		names.Root() + "-host/actor": false,
	} {
		if got := isLost(names, id); got != want {
			t.Errorf("%s: got counted %t, want %t", id, got, want)
		}
	}
}
