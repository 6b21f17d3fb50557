package contact

import (
	"fmt"
	"maps"
	"time"

	"golang.org/x/time/rate"

	"kvferry/engine"
)

// book records recent contacts, and decides when an address is dialed. The rate bounds its size.
type book struct {
	entries map[string]entry
	limiter *rate.Limiter
}

type entry struct {
	until  time.Time // zero while the contact runs
	slowAt time.Time // when its lookup counts as slow; zero after the lookup
	err    error
}

var errBusy = fmt.Errorf("%w, because requests name more than %d unknown addresses a second: have the router overwrite the addresses that clients give",
	engine.ErrHeldBack, contactsPerSecond)

func newBook() *book {
	return &book{entries: map[string]entry{}, limiter: rate.NewLimiter(contactsPerSecond, contactsAtOnce)}
}

// begin reports whether to contact an address now. If not, err says why its last contact has failed or still waits, or is nil.
func (b *book) begin(now time.Time, address string) (dial bool, err error) {
	if e, known := b.entries[address]; known && e.current(now) {
		return false, e.why(now)
	}
	if !b.limiter.AllowN(now, 1) {
		return false, errBusy
	}
	maps.DeleteFunc(b.entries, func(_ string, e entry) bool { return !e.current(now) })
	b.entries[address] = entry{slowAt: now.Add(lookupSlow)}
	return true, nil
}

// endLookup records that a running contact has its addresses.
func (b *book) endLookup(address string) { b.entries[address] = entry{} }

// end records the result of a contact.
func (b *book) end(now time.Time, address string, err error) {
	keep := metKeep
	if err != nil {
		keep = failedKeep
	}
	b.entries[address] = entry{until: now.Add(keep), err: err}
}

// met reports whether the last contact with an address is recent, and has succeeded.
func (b *book) met(now time.Time, address string) bool {
	e := b.entries[address]
	return e.err == nil && now.Before(e.until)
}

// forget removes the contacts that have succeeded.
func (b *book) forget() {
	maps.DeleteFunc(b.entries, func(_ string, e entry) bool { return !e.until.IsZero() && e.err == nil })
}

// why returns why the contact has failed or still waits, or nil.
func (e entry) why(now time.Time) error {
	if !e.slowAt.IsZero() && !now.Before(e.slowAt) {
		return errLookupRuns
	}
	return e.err
}

func (e entry) current(now time.Time) bool { return e.until.IsZero() || now.Before(e.until) }
