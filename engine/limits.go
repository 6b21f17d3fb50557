package engine

import (
	"cmp"
	"errors"
	"fmt"
	"time"
)

// Limits bounds what one engine holds. A zero field takes its default.
type Limits struct {
	// Rooms is how many rooms may be open at once. A room of a large model costs a node about 100 KB. The
	// default of 4096 is more than the number of requests that one engine decodes at once. A naming engine's
	// own calls are limited by RoomsMost instead, which is also its default.
	Rooms int

	// Waiting is how many requests may wait for pages. Further requests are refused with "no capacity", so
	// that the request router in front of the engines learns of the overload at once.
	Waiting int

	// UnopenedRooms is how many rooms of a prefill engine may have a grant before their caller opens them.
	// The caller of such a room has not come yet or is still queued. These rooms hold no pages.
	//
	// The default is 1024 for an engine with pools, and RoomsMost for a naming engine. Beyond 1024, a naming engine
	// takes no further such room once their grants may need 1 GiB.
	UnopenedRooms int

	// UnannouncedShare is the percentage of each decode pool (pages, slots, metadata rows) for rooms that
	// have no pages at prefill yet. The rest of the pool stays available for rooms that have pages at
	// prefill, so two full pools do not wait for each other.
	UnannouncedShare int

	// StalledShare is the percentage of each prefill pool that stalled requests may claim, counting both the
	// pages they hold and the pages they wait for. The share applies while requests for another decode
	// replica could use the pool. Stalled requests beyond the share fail with "no capacity". A value of 100
	// turns this limit off. Even then, prefill fails stalled requests to resolve a deadlock.
	//
	// The default is 75 for an engine with pools. For a naming engine it is 100: its requests wait in its own
	// queue, and its router can send fewer.
	StalledShare int

	// StallAfter is how long a decode queue must stand still before its requests count as stalled. The
	// queued requests also count as stalled if the oldest request has waited for twice StallAfter. A
	// computed request stalls if no decode engine asks for it within StallAfter. The default of 1 s is far
	// above the duration of a transfer, and far below the time limits of callers.
	StallAfter time.Duration

	// SilenceTimeout is how long a naming engine's process may give no sign of life before the rooms that need it fail. The
	// default of 30 s is far above a garbage collection, and above a profiler's pause. A negative value turns this off.
	SilenceTimeout time.Duration

	// Records is how many outcomes are kept for late messages and callers. RecordsKeep is how long each
	// outcome is kept. The default outlasts a peer's repeats of a message, which end within a minute.
	Records     int
	RecordsKeep time.Duration

	// Wait is the time limit of a request that specifies no limit of its own. In a node, the default is Config.Rooms.Wait.
	Wait time.Duration
}

// Resolve returns l with defaults in the zero fields, or an error for fields that are out of range.
func (l Limits) Resolve() (Limits, error) {
	count := func(name string, n *int, byDefault, most int) error {
		*n = cmp.Or(*n, byDefault)
		if *n < 1 || *n > most {
			return fmt.Errorf("engine limits: %s is %d, want 1 to %d", name, *n, most)
		}
		return nil
	}
	duration := func(name string, d *time.Duration, byDefault time.Duration) error {
		*d = cmp.Or(*d, byDefault)
		if *d < 0 {
			return fmt.Errorf("engine limits: %s is %v, want more than 0", name, *d)
		}
		return nil
	}
	l.SilenceTimeout = cmp.Or(l.SilenceTimeout, 30*time.Second)
	err := errors.Join(
		count("Rooms", &l.Rooms, 4096, 1<<20),
		count("Waiting", &l.Waiting, 4096, 1<<20),
		count("UnopenedRooms", &l.UnopenedRooms, unopenedLeast, 1<<20),
		count("UnannouncedShare", &l.UnannouncedShare, 75, 100),
		count("StalledShare", &l.StalledShare, 75, 100),
		count("Records", &l.Records, 65536, 1<<24),
		duration("StallAfter", &l.StallAfter, time.Second),
		duration("RecordsKeep", &l.RecordsKeep, 2*time.Minute),
		duration("Wait", &l.Wait, 30*time.Second),
	)
	return l, err
}

// ResolveNaming is like Limits.Resolve, with the defaults of a naming engine.
func ResolveNaming(l Limits) (Limits, error) {
	l.StalledShare = cmp.Or(l.StalledShare, 100)
	l.Rooms = cmp.Or(l.Rooms, RoomsMost)
	l.UnopenedRooms = cmp.Or(l.UnopenedRooms, RoomsMost)
	return l.Resolve()
}

const (
	// RoomsMost is how many requests a naming engine may have open: far more than an engine decodes at once.
	RoomsMost = 1 << 16

	// unopenedBytesMost bounds the memory that a naming engine reserves for unopened rooms. It suffices for 20 million
	// pages, or for 20,000 short requests of a model with 80 layers.
	unopenedBytesMost = 1 << 30

	// unopenedLeast is how many unopened rooms an engine takes whatever they reserve. A reservation assumes that the other
	// receivers have no prefix, so a few dozen long conversations would otherwise delay all further grants.
	unopenedLeast = 1024

	// An unopened room reserves roomBytes for its actor and its sender. Each of its grants adds tensorBytes for each tensor of
	// the plan, and pageBytes for each page. A page takes that much if it is a run by itself, until the grant's last part comes.
	roomBytes   = 12 << 10
	tensorBytes = 256
	pageBytes   = 48

	// HashBytesMost is the maximum size of a prompt's hash. The longest hashes in use have 512 bits.
	HashBytesMost = 64

	// numbersMost is how many used room numbers are remembered, at about 50 bytes each. At 1,000 rooms a
	// second the remembered numbers cover 17 minutes, which is longer than completeRemembered.
	numbersMost = 1 << 20

	// failedNumbersMost is how many numbers of failed rooms outlast completeRemembered. It equals the default of Limits.Records.
	failedNumbersMost = 1 << 16

	// completeRemembered is the longest time for which a request's limit keeps a complete room on record. Both halves of such
	// a room have come, so only a router's retry can follow. Some routers draw numbers of 31 bits, which repeat within hours.
	completeRemembered = 10 * time.Minute

	// inquiryEvery is how often decode asks about a waiting request. Repeated inquiries replace lost
	// messages and keep the report of a full queue current.
	inquiryEvery = 200 * time.Millisecond

	// inquirySlow replaces inquiryEvery when more than queueShort requests are queued. The request at the
	// head of the queue still uses inquiryEvery. Every decode rank asks every prefill rank, so a long queue
	// would otherwise flood the link.
	inquirySlow = time.Second
	queueShort  = 8

	// confirmAfter is how long decode waits for a room that prefill has opened before it asks whether prefill
	// knows the room. Most transfers have ended by then.
	confirmAfter = 500 * time.Millisecond

	// deniedFor is how long prefill must keep answering that it does not know such a room. A node that is behind may answer
	// all inquiries in its queue before it reads its engine's call. Two timely answers are further apart than this.
	deniedFor = confirmAfter / 2

	// meetWait is how long a request with a contact address waits for a pair to form. That takes milliseconds. The wait covers
	// a dial that times out, and one round in which nodes retry their seeds.
	meetWait = 6 * time.Second

	// heldBackMost is how long meetWait does not count while the node's rate limit holds a contact back. That is enough to dial 150 servers.
	// Without a limit, a flood of false addresses would keep every request for a new server waiting.
	heldBackMost = 30 * time.Second

	// deafAfter is how long an instance may leave inquiries unanswered until it counts as unreachable. A link takes as long to become suspect.
	deafAfter = 2 * time.Second

	// expectEvery is how often decode repeats that it expects a room. leaseLeast lets two repeats in a row be lost.
	expectEvery = inquirySlow
	leaseLeast  = 3 * expectEvery

	// leasedRemembered is how long the number of a room with a lease stays used. Common clients wait that long.
	leasedRemembered = 10 * time.Minute

	// searchEvery is how long a concurrent request waits for its prefill instance before decode asks the others, and how often it asks.
	searchEvery = time.Second

	// strayFor is how long another instance than the named one must have had a request. The two may both have it if a router has
	// sent it again, and the first attempt ends within that time.
	strayFor = 5 * time.Second

	// servedMost bounds the names and addresses of prefill instances that decode remembers. That covers a rollout of a large fleet.
	// A request for a forgotten one waits for meetWait.
	servedMost = 4096

	// routerSkew is how much later a request may reach one side than the other when a router asks both sides
	// at once. An engine draws conclusions from the other side's silence only after routerSkew has passed.
	routerSkew = 200 * time.Millisecond

	// inquiryPause is the shortest interval between two passes over the queue, and inquiriesMost is about
	// how many messages one pass sends. Together the two constants bound the cost of a long queue.
	inquiryPause  = 20 * time.Millisecond
	inquiriesMost = 64

	// askedMost limits the number of rooms in Machine.asked. Rooms in Machine.requests do not count. The
	// limit equals the default length of a decode queue. Forgetting an inquiry is safe, because decode asks
	// again.
	askedMost = 4096

	// dropFirst is the delay before decode resends an unacknowledged Dropped message. The delay doubles up to dropMost,
	// like the delay for repeating the messages of rooms.
	dropFirst = 200 * time.Millisecond
	dropMost  = time.Second

	// dropKeep is how long decode resends a Dropped message. A prefill engine that does not answer within dropKeep has
	// been declared dead.
	dropKeep = time.Minute

	// dropsMost is how many drops a node keeps. If a drop is discarded because of this bound,
	// the request waits at prefill until its time limit.
	dropsMost = 1 << 16

	// pairedShown is how many paired instances an error lists. A name has up to 64 bytes.
	pairedShown = 8

	// factBytesMost is the longest value of a fact that package pairing accepts. A longer value is cut to
	// factShown bytes, which leaves space for the length and hash of the full value.
	factBytesMost = 256
	factShown     = 160
)
