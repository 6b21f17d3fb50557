package main

import (
	"cmp"
	"context"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/node"
)

// A rank is an actor that does nothing but open rooms. It blocks while its pool is full, and its mailbox
// keeps the later requests in order.
//
// The ranks of a worker must open their rooms in the same order. With a goroutine for each request, they could
// fill their pools with different requests, which would wait for each other until they expire.
type (
	prefillRank struct{ engine *node.Prefill }
	decodeRank  struct{ engine *node.Decode }
)

// room is one rank's part of a transfer: a *node.Send or a *node.Receive.
type room interface {
	Wait(context.Context) (node.Result, error)
	Abort(reason string)
	Free()
}

// open asks a rank to open the room of a request, and opened is its answer.
type (
	open[Q any, R room] struct {
		ctx     context.Context
		request Q
		reply   chan<- opened[R]
	}
	opened[R room] struct {
		room R
		err  error
	}
)

func (r prefillRank) Receive(c actor.Context) {
	if m, ok := c.Message().(open[node.SendRequest, *node.Send]); ok {
		room, err := r.engine.Open(m.ctx, m.request) // waits while the pool is full
		m.reply <- opened[*node.Send]{room, err}
	}
}

func (r decodeRank) Receive(c actor.Context) {
	if m, ok := c.Message().(open[node.ReceiveRequest, *node.Receive]); ok {
		room, err := r.engine.Receive(m.ctx, m.request) // waits while the pool is full
		m.reply <- opened[*node.Receive]{room, err}
	}
}

// opening receives the answers of all ranks to one request. Its capacity is the number of ranks.
type opening[R room] chan opened[R]

// openOnRanks queues a request at each rank. It does not block.
func openOnRanks[R room, Q any](ctx context.Context, c actor.Context, ranks []*actor.PID, request Q) opening[R] {
	answers := make(opening[R], len(ranks))
	for _, rank := range ranks {
		c.Send(rank, open[Q, R]{ctx, request, answers})
	}
	return answers
}

// use waits until all ranks have pages, calls work with their rooms, and frees the pages. After an error it
// aborts the rooms, which tells the other side.
func (o opening[R]) use(work func([]R) error) (err error) {
	var rooms []R
	for range cap(o) {
		answer := <-o
		err = cmp.Or(err, answer.err)
		if answer.err == nil {
			rooms = append(rooms, answer.room)
		}
	}
	if err == nil {
		err = work(rooms)
	}
	for _, room := range rooms {
		if err != nil {
			room.Abort(err.Error())
		}
		room.Free()
	}
	return err
}

// complete waits until the rooms are complete, and returns the number of bytes that they have moved.
func complete[R room](ctx context.Context, rooms []R) (bytes uint64, _ error) {
	for _, room := range rooms {
		result, err := room.Wait(ctx)
		if err != nil {
			return bytes, err
		}
		if !result.Complete {
			return bytes, result.Err()
		}
		bytes += result.Bytes
	}
	return bytes, nil
}
