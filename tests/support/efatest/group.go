package efatest

import "math"

// QueuePairsMost is a card's limit, as EFA reports it.
const QueuePairsMost = 256

// limits has the most objects of each kind on one card. The handles are enough for 32 peers with 32 cards.
var limits = [kinds]int64{domain: 256, registration: objectsMost, handle: objectsMost, completionQueue: 2 * QueuePairsMost, queuePair: QueuePairsMost}

// Group has the faults and counters of one card, or of all cards of a host. They apply to every process.
type Group struct {
	fabric *Fabric
	cards  []*cardState
}

func (g Group) change(edit func(*cardState)) {
	for _, c := range g.cards {
		edit(c)
	}
	g.fabric.wake()
}

// Hold makes reads from these cards neither move nor complete. A piece that is being copied still lands.
func (g Group) Hold() { g.HoldAfter(0) }

// HoldAfter holds each card once so many more bytes have been read from it. A read moves from its end to its start.
func (g Group) HoldAfter(bytes int64) {
	g.change(func(c *cardState) { c.holdAt.Store(c.bytesFrom.Load() + bytes) })
}

// Release lets held reads continue.
func (g Group) Release() { g.change(func(c *cardState) { c.holdAt.Store(math.MaxInt64) }) }

// FailReads makes reads from these cards complete with an error, also those that are held.
func (g Group) FailReads() { g.change(func(c *cardState) { c.failsReads.Store(1) }) }

// FailDestruction makes these cards refuse to destroy a queue pair. Its reads go on until the device is closed.
func (g Group) FailDestruction() { g.change(func(c *cardState) { c.failsDestruction.Store(1) }) }

// RefuseRegistration makes new registrations fail with ENOMEM.
func (g Group) RefuseRegistration() { g.limit(registration, 0) }

// RefuseHandles makes new address handles fail with ENOMEM.
func (g Group) RefuseHandles() { g.limit(handle, 0) }

// LimitQueuePairs leaves each card only n queue pairs, as if another program had the rest.
func (g Group) LimitQueuePairs(n int) { g.limit(queuePair, int64(n)) }

func (g Group) limit(kind int, n int64) {
	g.change(func(c *cardState) { c.tables[kind].limit.Store(min(n, limits[kind])) })
}

// Heal ends all faults.
func (g Group) Heal() {
	g.change(func(c *cardState) {
		c.failsReads.Store(0)
		c.failsDestruction.Store(0)
		c.holdAt.Store(math.MaxInt64)
		for kind, n := range limits {
			c.tables[kind].limit.Store(n)
		}
	})
}

// Objects counts the objects of cards by kind.
type Objects struct{ Domains, Registrations, Handles, CompletionQueues, QueuePairs int }

func objectsOf(n [kinds]int) Objects {
	return Objects{n[domain], n[registration], n[handle], n[completionQueue], n[queuePair]}
}

// Counters says what cards have done.
type Counters struct {
	BytesInto int64 // that these cards have read
	BytesFrom int64 // that were read from these cards
	OpenReads int   // that these cards have begun, and that are neither complete nor cancelled

	// MostBusy is the most cards of the host on which one process had open reads at once.
	// It depends on the scheduler unless the source is held.
	MostBusy int

	Live Objects // without those of a closed device or an ended process
	Made Objects // ever
}

// Counters returns the current counters.
func (g Group) Counters() (sum Counters) {
	var live, made [kinds]int
	alive := map[int64]bool{}
	for _, c := range g.cards {
		sum.BytesInto += c.bytesInto.Load()
		sum.BytesFrom += c.bytesFrom.Load()
		sum.MostBusy = max(sum.MostBusy, int(c.mostBusy.Load()))
		for kind := range kinds {
			table := &c.tables[kind]
			made[kind] += int(table.made.Load())
			for i := range table.used.Load() {
				owner := table.objects[i].owner.Load()
				if _, known := alive[owner]; !known {
					alive[owner] = g.fabric.alive(owner)
				}
				if alive[owner] {
					live[kind]++
					sum.OpenReads += int(table.objects[i].openReads.Load())
				}
			}
		}
	}
	sum.Live = objectsOf(live)
	sum.Made = objectsOf(made)
	return sum
}
