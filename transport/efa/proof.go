package efa

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"syscall"

	"kvferry/transport/rdma"
	"kvferry/transport/reads"
)

const (
	tokenBytes = 8
	slotBytes  = cardsMost * tokenBytes
)

// token is what a proof reads. It is random, so that a later process with the same keys does not pass for this one.
type token [tokenBytes]byte

// proofs is memory that all cards reach. Its first slot has this node's token. Each running proof reads into one of the others.
type proofs struct {
	memory *rdma.Memory
	region *region
	free   chan uint64 // offsets of slots
}

func (c *Cards) newProofs() (*proofs, error) {
	m, err := rdma.NewMemory("efa-proofs", (1+proofsMost)*slotBytes)
	if err != nil {
		return nil, err
	}
	rand.Read(m.Bytes()[:tokenBytes])
	r, err := c.register(m, c.cards)
	if err != nil {
		return nil, errors.Join(err, m.Close())
	}
	p := &proofs{memory: m, region: r, free: make(chan uint64, proofsMost)}
	for i := range uint64(proofsMost) {
		p.free <- (1 + i) * slotBytes
	}
	return p, nil
}

// Prove reads the peer's token through every card of both sides. A dead card thus fails the proof, and not a later request.
func (p *peer) Prove(ctx context.Context) error {
	free := p.owner.proofs.free
	select {
	case slot := <-free:
		err := p.proveInto(ctx, slot)
		if !errors.Is(err, reads.ErrStuck) {
			free <- slot
		}
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *peer) proveInto(ctx context.Context, slot uint64) error {
	from := keys{keysHead: keysHead{Address: p.greeting.Address, Bytes: tokenBytes}}
	for i, row := range p.greeting.cards {
		from.cards = append(from.cards, keysRow{Card: uint8(i), Key: row.Key})
	}
	to := p.owner.proofs.region
	pieces := make([]piece, max(len(from.cards), len(to.cards)))
	for i := range pieces {
		span := reads.Span{To: slot + uint64(i)*tokenBytes, Bytes: tokenBytes}
		pieces[i] = piece{Span: span, fromCard: i % len(from.cards), toCard: i % len(to.cards)}
	}
	memory := p.owner.proofs.memory.Bytes()
	clear(memory[slot:][:slotBytes])
	if err := p.read(ctx, from, to, pieces); err != nil {
		return advise(err)
	}
	for _, x := range pieces {
		if got := token(memory[x.To:]); got != p.greeting.Token {
			return fmt.Errorf("%s has read the token %x, want %x", to.cards[x.toCard].Name, got, p.greeting.Token)
		}
	}
	return nil
}

// advise adds the usual causes to an error of cards that meet. A card refuses an address of another zone with EINVAL.
func advise(err error) error {
	if !errors.As(err, new(unanswered)) && !errors.Is(err, syscall.EINVAL) {
		return err
	}
	return fmt.Errorf("%w; both hosts must be in one availability zone, and their security group must allow all traffic to and from itself", err)
}
