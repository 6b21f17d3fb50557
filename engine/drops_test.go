package engine

import (
	"fmt"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/pairing"
)

func TestDropsAreRepeatedUntilAcknowledgedOrLostOrExpired(t *testing.T) {
	all, from, id := members("p", 1, 3), messages.Engine{Instance: "d"}, messages.RoomID{Room: 7, Attempt: 2}
	began := time.Unix(1000, 0)
	now, d, sent := began, NewDrops(), map[int][]time.Duration{}
	step := func(ev Event) {
		for _, m := range d.Step(now, ev) {
			room := m.Body.(*messages.Room)
			if room.ID() != id || room.GetDropped().GetCause() != aReason || room.GetFrom().Engine() != from || m.Node.Name != "p" {
				t.Fatalf("sent %+v", m)
			}
			rank := int(room.GetTo().GetPp())
			sent[rank] = append(sent[rank], now.Sub(began))
		}
	}
	step(&pairing.Seen{Instance: "p", Members: all})
	for range 2 { // the second one is pending already
		step(&Drop{Room: id, From: from, Cause: aReason})
	}
	step(&pairing.Seen{Instance: "p", Members: all[1:]})
	for !d.Deadline().IsZero() {
		now = d.Deadline()
		step(Tick{})
		step(&FromPeer{Body: messages.NewRoom(id, all[1].Engine, from, &messages.DroppedAck{})})
		step(&FromPeer{Body: messages.NewRoom(messages.RoomID{Room: 7}, all[2].Engine, from, &messages.DroppedAck{})}) // of another attempt
	}
	want := map[int][]time.Duration{0: {0}, 1: {0, dropFirst}, 2: {0, dropFirst, 3 * dropFirst, 7 * dropFirst}}
	for at := 7*dropFirst + dropMost; at < dropKeep; at += dropMost {
		want[2] = append(want[2], at)
	}
	if fmt.Sprint(sent) != fmt.Sprint(want) {
		t.Errorf("sent at\n%v, want\n%v", sent, want)
	}
}

func TestLostEnginesGetDropsWhenTheyReturn(t *testing.T) {
	now, d, there := time.Unix(1000, 0), NewDrops(), &pairing.Seen{Instance: "p", Members: members("p", 1, 1)}
	d.Step(now, there)
	d.Step(now, &pairing.Seen{Instance: "p"})
	if sent := d.Step(now, &Drop{Cause: aReason}); len(sent) > 0 {
		t.Errorf("a lost engine gets %v", sent)
	}
	if sent := d.Step(now, there); len(sent) != 1 {
		t.Errorf("an engine that returns gets %v, want one drop", sent)
	}
}
