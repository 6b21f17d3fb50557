package engine

import (
	"strings"
	"testing"
	"time"

	"kvferry/messages"
)

func TestUnopenedRoomsAreBoundedInNumberAndMemory(t *testing.T) {
	const long = 1 << 15 // 16,384 pages, which reserve 768 KiB
	for name, c := range map[string]struct {
		engine string
		first  any
		want   int
	}{
		"short grants":          {"", &messages.Grant{Length: 8}, RoomsMost},
		"long grants":           {"", &messages.Grant{Length: long}, 1344},
		"the longest grants":    {"", &messages.Grant{Length: 1 << 21}, 1024},
		"an excuse comes first": {"", &messages.Excused{Length: long}, 1344},
		"decode has a prefix":   {"unopened=2000", &messages.Grant{Prefix: long - 8, Length: long}, 2000},
		"UnopenedRooms is set":  {"unopened=5", &messages.Grant{Length: 8}, 5},
		"Rooms is set":          {"rooms=7", &messages.Grant{Length: 8}, 7},
		"the engine has a pool": {"pooled", &messages.Grant{Length: long}, 1024},
	} {
		t.Run(name, func(t *testing.T) {
			p := pairedPrefill(t, c.engine)
			p.flood(c.first, c.want+10)
			if got := len(p.m.Rooms); got != c.want {
				t.Errorf("got %d rooms, want %d", got, c.want)
			}
		})
	}
}

func TestARoomReturnsItsMemoryWhenItOpensOrEnds(t *testing.T) {
	for _, commands := range []string{
		"open handle=1 room=1",
		"open handle=1 room=1; complete room=1; quiet room=1",
		"failed room=1; quiet room=1",
		"crash room=1; quiesced room=1; quiet room=1",
	} {
		p := pairedPrefill(t, "")
		p.flood(&messages.Grant{Length: 8}, 1)
		before := p.m.reserved
		for command := range strings.SplitSeq(commands, ";") {
			p.play(strings.Fields(command))
		}
		if before == 0 || p.m.reserved != 0 {
			t.Errorf("%s: got %d bytes before and %d after, want some and none", commands, before, p.m.reserved)
		}
	}
}

func pairedPrefill(t *testing.T, settings string) *player {
	p := &player{t: t, now: time.Unix(1000, 0)}
	p.play(strings.Fields("engine prefill " + settings))
	p.play(strings.Fields("fits p=p"))
	return p
}

// flood sends a message of decode to the rooms 1 to n.
func (p *player) flood(body any, n int) {
	for i := range uint64(n) {
		wire := messages.NewRoom(messages.RoomID{Room: i + 1}, messages.Engine{Instance: "d"}, p.m.self, body)
		p.m.Step(p.now, &FromPeer{Node: messages.Node{Name: "d"}, Body: wire})
	}
}
