package rooms

import (
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"kvferry/actors"
	"kvferry/actors/peers"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/tests/support/harness"
)

// FuzzRoomMessages sends arbitrary room messages from a third, paired node to two engines that have a
// room open. That room must complete with the right bytes.
func FuzzRoomMessages(f *testing.F) {
	const room = 7
	id := messages.RoomID{Room: room}
	p, d, q := messages.Engine{Instance: "p"}, messages.Engine{Instance: "d"}, messages.Engine{Instance: "q"}
	big := make([]byte, 4<<10)
	for n, body := range []any{
		&messages.Grant{}, &messages.GrantAck{}, &messages.Known{}, &messages.KnownAck{}, &messages.Excused{}, &messages.ExcusedAck{}, &messages.Declined{},
		&messages.DeclinedAck{}, &messages.Done{}, &messages.Done{Grant: big}, &messages.Missing{}, &messages.MissingAck{}, &messages.Landed{}, &messages.LandedAck{},
		&messages.Failed{}, &messages.FailedAck{}, &messages.Outcome{}, &messages.Outcome{Complete: true}, &messages.OutcomeAck{}, &messages.Quiet{},
		&messages.QuietAck{}, &messages.Answer{}, &messages.Inquire{}, &messages.Inquired{},
	} {
		for _, to := range []messages.Engine{p, d} {
			b, err := proto.Marshal(messages.NewRoom(id, q, to, body))
			if err != nil {
				f.Fatal(err)
			}
			f.Add(b, uint8(n))
		}
	}
	f.Fuzz(func(t *testing.T, b []byte, how uint8) {
		m := &messages.Room{}
		if proto.Unmarshal(b, m) != nil {
			return
		}
		synctest.Test(t, func(t *testing.T) {
			w := harness.NewCluster(t)
			o := harness.NewOne(w)
			c := w.Start("c", "10.0.0.3")
			q := w.Attach(c, "q", harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 64), kv.Rank{}, true)
			if err := c.WaitPaired(w.Ctx(time.Minute), "q", "d"); err != nil {
				t.Fatal(err)
			}
			r, s := o.Recv(room, 512), o.Open(room, 512)
			o.P.Fill(room, s.Place(), 0, 512)
			s.Chunk(100)
			for range 1 + how%3 {
				m := proto.Clone(m).(*messages.Room)
				to, id := o.B, o.D.Decode.ID()
				if how&4 == 0 {
					to, id = o.A, o.P.Prefill.ID()
				}
				if how&8 == 0 { // pass the checks of sender and recipient
					m.From, m.To = q.Prefill.ID().Ref(), id.Ref()
				}
				peer := actors.PID(c.Fabric.Address(), actors.Names{}.Peer(peers.Name(to.Self())))
				c.Fabric.System().Root.Send(peer, &actors.ToPeer{Node: to.Self(), Body: m})
				time.Sleep(100 * time.Millisecond)
			}
			s.Chunk(512)
			if got, err := r.Wait(w.Ctx(time.Minute)); err != nil || !got.Complete {
				t.Fatalf("%v broke an unrelated room: %+v, %v", m, got, err)
			}
			o.D.Check(room, r.Place(), 0, 512)
			s.Free()
			r.Free()
			w.Close()
		})
	})
}
