package efa

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"kvferry/transport/rdma/verbs"
)

// card is a local card in use, with its pool of queue pairs. The pool grows on demand.
type card struct {
	verbs.Device
	device
	index     int // in Cards.cards
	gid       gid
	responder queue
	idle      chan queue
	made      chan struct{} // an element for each queue pair of the pool, idle or taken
}

func openCard(d verbs.Device) (*card, error) {
	if len(d.Ports) == 0 || len(d.Ports[0].GIDs) == 0 {
		return nil, fmt.Errorf("%s has no address", d.Name)
	}
	opened, err := openDevice(d.Name)
	if err != nil {
		return nil, err
	}
	responder, err := opened.newQueue()
	if err != nil {
		return nil, errors.Join(err, opened.close())
	}
	return &card{
		Device: d, device: opened, gid: d.Ports[0].GIDs[0].Addr, responder: responder,
		idle: make(chan queue, queuesPerCard), made: make(chan struct{}, queuesPerCard),
	}, nil
}

// take returns a queue pair without open requests. The caller hands it to put or discard.
func (c *card) take(ctx context.Context) (queue, error) {
	select {
	case q := <-c.idle:
		return q, nil
	default:
	}
	for {
		q, err := c.grow()
		if err == nil {
			return q, nil
		}
		// Other processes may have all the card's remaining queue pairs, so a refusal only means that the pool is full.
		select {
		case q := <-c.idle:
			return q, nil
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", err, ctx.Err())
		case <-time.After(growAgainAfter):
		}
	}
}

func (c *card) grow() (queue, error) {
	select {
	case c.made <- struct{}{}:
	default:
		return nil, fmt.Errorf("all %d queue pairs of %s are in use", queuesPerCard, c.Name)
	}
	q, err := c.newQueue()
	if err != nil {
		<-c.made
	}
	return q, err
}

// stock adds a queue pair if none is idle, so that a proof need not wait for each card's firmware in turn. It leaves errors to take.
func (c *card) stock() {
	if len(c.idle) > 0 {
		return
	}
	q, err := c.grow()
	if err == nil {
		c.put(q)
	}
}

// trim gives idle queue pairs back to the card, down to queuesKept.
func (c *card) trim() {
	for len(c.idle) > queuesKept {
		select {
		case q := <-c.idle:
			_ = c.discard(q) // it has no request
		default:
		}
	}
}

func (c *card) put(q queue) { c.idle <- q }

func (c *card) discard(q queue) error {
	err := q.destroy()
	<-c.made
	return err
}

func (c *card) close() error {
	err := c.responder.destroy()
	for len(c.idle) > 0 {
		err = errors.Join(err, c.discard(<-c.idle))
	}
	return errors.Join(err, c.device.close())
}

func namesOf(cards []*card) string {
	var names []string
	for _, c := range cards {
		names = append(names, c.Name)
	}
	return strings.Join(names, ", ")
}
