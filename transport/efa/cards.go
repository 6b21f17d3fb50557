// Package efa reads the rings of peers through AWS's EFA cards. It implements package reads with libefa, which it loads at
// run time. No memory allows remote writes.
//
// Each card has one queue pair that answers the peers' reads, and a pool of others that read. A read owns the queue pairs
// that it takes, and polls them itself. Destroying them therefore cancels no other read, and nothing runs between reads.
package efa

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"

	"kvferry/transport/rdma/verbs"
	"kvferry/transport/reads"
)

// ErrNoDevice means that the host has no EFA card.
var ErrNoDevice = errors.New("efa: there is no EFA NIC on this host")

// Config configures Open. No field is required.
type Config struct {
	Sysfs   string   // the mount point of sysfs; "" means /sys
	Devices []string // the cards to use, as verbs.ParsePick takes them; without any, Open chooses
	Log     func(verbs.Level, string)
}

// Cards implements reads.Cards.
type Cards struct {
	config        Config
	cards         []*card
	surplus       []verbs.Device // cards that could read, and are not in use
	readBytesMost uint64         // of one request, on any card
	proofs        *proofs
	greeting      []byte
	namesSeen     sync.Map // the names of cards that engines have given
	closeOnce     sync.Once

	mu      sync.Mutex // no card is called under it
	peers   map[*peer]bool
	regions map[*region]bool
	remotes map[gid]*remote
}

var _ reads.Cards = (*Cards)(nil)

// Open opens the named cards that can read, or else up to eight. On a host without EFA it returns ErrNoDevice, and loads no library.
func Open(config Config) (*Cards, error) {
	config.Sysfs = cmp.Or(config.Sysfs, "/sys")
	devices, err := verbs.Devices(config.Sysfs)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoDevice, err)
	}
	devices, err = choose(devices, config.Devices)
	if err != nil {
		return nil, err
	}
	c := &Cards{config: config, peers: map[*peer]bool{}, regions: map[*region]bool{}, remotes: map[gid]*remote{}}
	if err := c.open(devices); err != nil {
		return nil, errors.Join(fmt.Errorf("efa: no NIC can read: %w", err), c.Close())
	}
	c.logf(verbs.Info, "EFA uses %s", namesOf(c.cards))
	return c, nil
}

func (c *Cards) open(devices []verbs.Device) (err error) {
	if err := c.openCards(devices); err != nil {
		return err
	}
	c.readBytesMost = c.cards[0].readBytesMost()
	for _, x := range c.cards {
		c.readBytesMost = min(c.readBytesMost, x.readBytesMost())
	}
	c.proofs, err = c.newProofs()
	if err != nil {
		return err
	}
	rows := make([]greetingRow, len(c.cards))
	for i, x := range c.cards {
		rows[i] = greetingRow{GID: x.gid, Responder: uint16(x.responder.number()), Key: c.proofs.region.registrations[i].remoteKey}
	}
	c.greeting = encode(greetingHead{Address: c.proofs.region.address, Token: token(c.proofs.memory.Bytes())}, rows)
	return nil
}

// openCards opens all devices, because only that shows which can read, and then closes the surplus.
func (c *Cards) openCards(devices []verbs.Device) error {
	opened := make([]*card, len(devices))
	var absent atomic.Int64
	isNamed := len(c.config.Devices) > 0
	errs := make([]error, len(devices))
	failure := inParallel(devices, func(i int, d verbs.Device) error {
		opened[i], errs[i] = openCard(d)
		if errors.Is(errs[i], fs.ErrNotExist) && !isNamed { // a pod's sysfs also shows the cards that it was not given
			absent.Add(1)
			return nil
		}
		return errs[i]
	})
	opened = slices.DeleteFunc(opened, func(x *card) bool { return x == nil })
	if len(opened) == 0 {
		return cmp.Or(failure, errs[0])
	}
	if failure != nil {
		c.logf(verbs.Warn, "only %d of %d EFA NICs can be used: %v", len(opened), len(devices)-int(absent.Load()), failure)
	}
	var kept []verbs.Device
	for _, x := range opened {
		kept = append(kept, x.Device)
	}
	if !isNamed {
		kept = Spread(kept)
	}
	for _, x := range opened {
		if slices.ContainsFunc(kept, func(d verbs.Device) bool { return d.Name == x.Name }) {
			x.index = len(c.cards)
			c.cards = append(c.cards, x)
			continue
		}
		c.surplus = append(c.surplus, x.Device)
		_ = x.close() // it has carried nothing
	}
	return nil
}

// Check returns why a card cannot read, or nil.
func Check(name string) error {
	d, err := openDevice(name)
	if err != nil {
		return err
	}
	q, err := d.newQueue()
	if err == nil {
		err = q.destroy()
	}
	return errors.Join(err, d.close())
}

// Greeting implements reads.Cards.
func (c *Cards) Greeting() []byte { return c.greeting }

// Close implements reads.Cards.
func (c *Cards) Close() (err error) {
	c.closeOnce.Do(func() {
		for p := range c.peers {
			p.Close()
		}
		for r := range c.regions {
			err = errors.Join(err, r.Close())
		}
		err = errors.Join(err, inParallel(c.cards, func(_ int, x *card) error { return x.close() }))
		if c.proofs != nil {
			err = errors.Join(err, c.proofs.memory.Close())
		}
	})
	return err
}

func (c *Cards) logf(level verbs.Level, format string, args ...any) {
	if c.config.Log != nil {
		c.config.Log(level, fmt.Sprintf(format, args...))
	}
}

// inParallel calls do for all items at once, because each command waits for its card's firmware. It returns the first item's
// error that is not nil.
func inParallel[T any](items []T, do func(int, T) error) error {
	errs := make([]error, len(items))
	var running sync.WaitGroup
	for i, item := range items {
		running.Go(func() { errs[i] = do(i, item) })
	}
	running.Wait()
	return cmp.Or(errs...)
}
