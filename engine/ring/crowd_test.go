package ring

import (
	"fmt"
	"testing"
	"time"

	"kvferry/messages"
)

// crowd has one engine that copies slowly for more servers than it has slots or outbox slots, each with several ranks.
type crowd struct {
	*linked
	slow   messages.Engine
	at     *Machine
	orders []uint64 // of the slow engine
}

func eachCrowd(t *testing.T, test func(*testing.T, *crowd)) {
	unlinked := func(r *messages.Region) { r.Links = nil }
	for path, change := range map[string]func(*messages.Region){"ring": unlinked, "outbox": barred} {
		for _, slow := range []string{"p", "d"} {
			t.Run(path+", slow engine "+slow, func(t *testing.T) { test(t, newCrowd(newLinked(t, change), slow)) })
		}
	}
}

func newCrowd(w *linked, slow string) *crowd {
	const servers, ranks = 20, 2
	c := &crowd{linked: w, slow: engineNamed(slow), at: map[string]*Machine{"p": w.sender, "d": w.receiver}[slow]}
	w.takes = func(m *Machine, effect Effect) bool {
		o, isOrder := effect.(Order)
		if !isOrder || o.Engine != c.slow {
			return w.take(m, effect)
		}
		c.orders = append(c.orders, o.ID)
		return true
	}
	for i := range servers * ranks {
		from, to := "p", fmt.Sprint("s", i/ranks, "/", i%ranks)
		if slow == "d" {
			from, to = to, "d"
		}
		w.engine(w.sender, from)
		w.run()
		w.room(from, to, 6*slotBytes)
	}
	w.pass(time.Second)
	return c
}

// copyOne answers the oldest order.
func (c *crowd) copyOne() {
	done := Done{Engine: c.slow, Orders: []uint64{c.orders[0]}}
	c.orders = c.orders[1:]
	c.step(c.at, done)
	c.pass(400 * time.Millisecond)
}

func TestAQueueOfCopiesThatAdvancesFailsNoRoom(t *testing.T) {
	eachCrowd(t, func(t *testing.T, c *crowd) {
		for len(c.orders) > 0 {
			c.copyOne()
		}
		for i, r := range c.rooms {
			if r.landed != r.writes {
				t.Fatalf("room %d: got %d of %d writes, and %v", i, r.landed, r.writes, r.err)
			}
		}
	})
}

func TestAQueueOfCopiesThatStopsFailsItsRoomsSoon(t *testing.T) {
	eachCrowd(t, func(t *testing.T, c *crowd) {
		for range 20 {
			c.copyOne()
		}
		c.pass(patience + 4*resendMost)
		for i, r := range c.rooms {
			if r.landed != r.writes && r.err == nil {
				t.Fatalf("room %d still waits", i)
			}
		}
	})
}
