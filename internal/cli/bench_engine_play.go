package cli

import (
	"context"
	"os"
)

// enginePlay measures rooms of one size, at the engine sockets and inside of the nodes.
type enginePlay struct {
	roomsPlay
	source, target *socketEngine
}

// socketRooms is the number of the first room at the sockets: far from those inside.
const socketRooms = 1 << 50

func (p *enginePlay) run(ctx context.Context) (*engineSize, error) {
	folder, err := os.MkdirTemp("", "kvferry-bench-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(folder)
	p.sockets = folder
	size := &engineSize{Model: p.deployment.Model.ID, Tokens: p.tokens, RoomBytes: p.bytes}
	err = p.with(ctx, func(ctx context.Context) error { return p.measure(ctx, size) })
	return size, err
}

// measure plays all rounds, in turn one and the other first.
func (p *enginePlay) measure(ctx context.Context, size *engineSize) error {
	var err error
	if p.source, err = attachSocketEngine(ctx, &p.roomsPlay, "prefill"); err != nil {
		return err
	}
	defer p.source.Close()
	if p.target, err = attachSocketEngine(ctx, &p.roomsPlay, "decode"); err != nil {
		return err
	}
	defer p.target.Close()
	for _, e := range []*socketEngine{p.source, p.target} {
		if err := e.waitPaired(ctx); err != nil {
			return err
		}
	}
	one := &roomsCase{inFlight: 1}
	next := uint64(socketRooms)
	inside := func(o roomsOrder) (roomFigures, error) {
		r, err := p.playRooms(ctx, one, o)
		if err != nil {
			return roomFigures{}, err
		}
		return r.decode.Figures, nil
	}
	socket := func(o roomsOrder) (f roomFigures, err error) {
		f, next, err = playSocketRooms(ctx, p.source, p.target, next, p.tokens, o)
		return f, err
	}
	both := []func(roomsOrder) (roomFigures, error){inside, socket}
	for _, play := range both { // every byte is looked at here, where nothing is measured
		if _, err := play(roomsOrder{Duration: p.duration / roomsWarmUp, Check: true}); err != nil {
			return err
		}
	}
	var got [2][]roomFigures
	for round := range p.flags.rounds {
		for i := range both {
			which := (i + round) % 2
			f, err := both[which](roomsOrder{Duration: p.duration})
			if err != nil {
				return err
			}
			got[which] = append(got[which], f)
		}
	}
	size.fill(got[0], got[1])
	return nil
}
