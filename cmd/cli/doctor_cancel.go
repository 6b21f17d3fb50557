package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"kvferry/transport/efa"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/verbs"
	"kvferry/transport/reads"
)

const (
	// The trial fills a queue pair with reads of the same memory. They take a card of 400 Gbit/s 170 ms, which is far
	// longer than it takes to destroy the queue pair.
	cancelReads = 128
	cancelBytes = 64 << 20

	// The trial watches one byte of each packet. Clearing the whole target takes milliseconds, and would erase what lands in them.
	cancelStride = 4 << 10

	cancelPatience = 5 * time.Second // for the first byte; a session's reads get as long
	cancelWatch    = time.Second     // all the reads take a card of 100 Gbit/s 0.7 s
	cancelMark     = 0xff            // each byte of the source
)

var errLateBytes = errors.New("bytes have landed after their queue pair was destroyed")

// cancelJSON tells the selftest whether destroying a queue pair cancels its reads, as a fence of efa assumes.
type cancelJSON struct {
	Verdict string `json:"verdict"` // cancelled, not-cancelled or untried
	Why     string `json:"why,omitempty"`
}

func cancelVerdict(err error) *cancelJSON {
	switch {
	case err == nil:
		return &cancelJSON{Verdict: "cancelled"}
	case errors.Is(err, errLateBytes), errors.Is(err, reads.ErrStuck):
		return &cancelJSON{Verdict: "not-cancelled", Why: err.Error()}
	}
	return &cancelJSON{Verdict: "untried", Why: err.Error()}
}

// tryCancel lets the first of the ports read from the last.
func tryCancel(sysfs string, ports []verbs.Choice) *cancelJSON {
	if len(ports) == 0 {
		return cancelVerdict(errors.New("no EFA NIC is in use"))
	}
	from, to := ports[len(ports)-1].Device.Name, ports[0].Device.Name
	cards, err := efa.Open(efa.Config{Sysfs: sysfs, Devices: []string{from, to}})
	if err == nil {
		err = cancelAndWatch(cards, from, to)
	}
	return cancelVerdict(err)
}

// cancelAndWatch cancels a read between two cards once it has begun, and then watches its target. It closes the cards.
func cancelAndWatch(cards reads.Cards, fromCard, toCard string) error {
	source, err := ringNear(fromCard)
	if err != nil {
		return errors.Join(err, cards.Close())
	}
	defer source.Close()
	target, err := ringNear(toCard)
	if err != nil {
		return errors.Join(err, cards.Close())
	}
	defer target.Close()
	defer cards.Close() // before the memory
	copy(source.Bytes(), bytes.Repeat([]byte{cancelMark}, cancelBytes))
	if err := cancelMidway(cards, source, target); err != nil {
		return err
	}
	time.Sleep(cancelWatch)
	if hasLanded(target.Bytes()) {
		return fmt.Errorf("%s: %w", toCard, errLateBytes)
	}
	return nil
}

func clearWatched(target []byte) {
	for i := 0; i < len(target); i += cancelStride {
		target[i] = 0
	}
}

func hasLanded(target []byte) bool {
	for i := 0; i < len(target); i += cancelStride {
		if target[i] == cancelMark {
			return true
		}
	}
	return false
}

func ringNear(card string) (*rdma.Memory, error) {
	m, err := rdma.NewMemory("doctor", cancelBytes)
	if err != nil {
		return nil, err
	}
	m.SetPinned()
	m.SetNear(rdma.Near{Devices: []string{card}})
	return m, nil
}

// cancelMidway returns nil if a read has moved some bytes, and was then cancelled before its end. It clears the watched bytes at that moment.
func cancelMidway(cards reads.Cards, source, target *rdma.Memory) error {
	from, to := cards.Register(source), cards.Register(target)
	if from == nil || to == nil {
		return fmt.Errorf("the NICs refuse to register %d MiB: check ulimit -l", 2*cancelBytes>>20)
	}
	self, err := cards.Meet(cards.Greeting())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), cancelPatience)
	defer cancel()
	if err := self.Prepare(ctx); err != nil {
		return err
	}
	ended := make(chan error, 1)
	spans := slices.Repeat([]reads.Span{{Bytes: cancelBytes}}, cancelReads)
	go func() { ended <- self.Read(ctx, from.Keys(), to, spans) }()
	for len(ended) == 0 && !hasLanded(target.Bytes()) {
		time.Sleep(time.Millisecond)
	}
	cancel()
	err = <-ended
	clearWatched(target.Bytes())
	switch {
	case err == nil:
		return errors.New("the read has ended before it could be cancelled")
	case errors.Is(err, reads.ErrStuck):
		return err
	case !errors.Is(err, context.Canceled):
		return fmt.Errorf("the NICs do not reach each other; check the security group: %w", err)
	}
	return self.Prepare(context.Background()) // as in service, a new queue pair may take the destroyed one's number
}
