package roombench

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"

	"kvferry/cmd/lab/agent"
	"kvferry/internal/report"
)

// EngineResult is the JSON output of bench engine. Its figures are medians of the rounds.
type EngineResult struct {
	Provider string       `json:"provider"`
	Rounds   int          `json:"rounds"`
	Sizes    []EngineSize `json:"sizes"`
}

// EngineSize holds the figures for one room size, with one room in flight.
type EngineSize struct {
	Model     string       `json:"model"`
	Tokens    uint64       `json:"tokens"`
	RoomBytes uint64       `json:"room_bytes"`
	Socket    engineFigure `json:"socket"`   // engines at the engine sockets
	Inside    engineFigure `json:"inside"`   // engines inside the nodes
	MoreUS    float64      `json:"more_us"`  // Socket.P50US - Inside.P50US
	Fraction  float64      `json:"fraction"` // Socket.GBPerS / Inside.GBPerS
}

type engineFigure struct {
	timing
	GBPerS float64 `json:"gb_per_s"` // room size divided by the median latency
}

// Engine compares engines at the engine sockets with engines inside the nodes.
func (b *Bench) Engine(ctx context.Context) (EngineSize, error) {
	s := EngineSize{Model: b.deployment.Model.ID, Tokens: b.tokens, RoomBytes: b.RoomBytes}
	sockets, err := os.MkdirTemp("", "kvferry-bench-")
	if err != nil {
		return s, err
	}
	defer os.RemoveAll(sockets)
	err = b.withNodes(ctx, sockets, func() error { return b.compareEngines(ctx, sockets, &s) })
	return s, err
}

func (b *Bench) compareEngines(ctx context.Context, sockets string, s *EngineSize) error {
	source, err := b.dial(ctx, sockets, agent.Prefill)
	if err != nil {
		return err
	}
	defer source.Close()
	target, err := b.dial(ctx, sockets, agent.Decode)
	if err != nil {
		return err
	}
	defer target.Close()
	pairing, cancel := context.WithTimeout(ctx, roundWait)
	defer cancel()
	if err := cmp.Or(source.await(pairing, source.paired), target.await(pairing, target.paired)); err != nil {
		return fmt.Errorf("pair the socket engines: %w", err)
	}
	rounds := map[*engineFigure][]round{}
	order := []*engineFigure{&s.Socket, &s.Inside}
	load := agent.Load{InFlight: 1, Duration: b.config.Duration / shortRound, Check: true}
	for range 1 + b.config.Rounds { // the first pass warms up and checks the bytes
		for _, f := range order {
			var m agent.Measurement
			if f == &s.Inside {
				_, m, err = b.loop(ctx, load)
			} else {
				m, err = b.socketLoop(ctx, source, target, load)
			}
			if err != nil {
				return err
			}
			rounds[f] = append(rounds[f], round{timing: timingOf(m)})
		}
		load.Duration, load.Check = b.config.Duration, false
		slices.Reverse(order)
	}
	for f, all := range rounds {
		f.timing = medianTiming(all[1:])
		f.GBPerS = report.Ratio(float64(s.RoomBytes)/1e3, f.P50US)
	}
	s.MoreUS, s.Fraction = s.Socket.P50US-s.Inside.P50US, report.Ratio(s.Socket.GBPerS, s.Inside.GBPerS)
	return nil
}

// socketLoop runs rooms between two socket engines, with the same loop as inside the nodes.
func (b *Bench) socketLoop(ctx context.Context, source, target *socketEngine, load agent.Load) (decode agent.Measurement, err error) {
	load.First, load.Tokens = b.next, b.tokens
	sender := agent.Loop{Load: load, Open: source.open, Cache: source.cache}
	receiver := agent.Loop{Load: load, Open: target.open, Cache: target.cache, Prefill: socketPrefill}
	prefill, err := sender.Send(ctx, func(ctx context.Context) (_ uint64, err error) {
		decode, err = receiver.Receive(ctx)
		return decode.Next, err
	})
	if err != nil {
		return decode, fmt.Errorf("engine socket: %w", err)
	}
	b.next = prefill.Next
	return decode, nil
}

// WriteText prints the result as a table.
func (r *EngineResult) WriteText(w io.Writer) {
	t := report.Table{{"ROOM", "ENGINES", "ROOMS/S", "P50 US", "P99 US", "GB/S", "MORE US", "FRACTION"}}
	for _, s := range r.Sizes {
		add := func(name string, f engineFigure, more, fraction string) {
			t.Add(report.Bytes(s.RoomBytes), name, formatRate(f.RoomsPerS), report.Grouped(uint64(f.P50US)), report.Grouped(uint64(f.P99US)),
				report.Digits(f.GBPerS), more, fraction)
		}
		add("inside", s.Inside, "", "")
		add("socket", s.Socket, fmt.Sprintf("%.0f", s.MoreUS), fmt.Sprintf("%.2f", s.Fraction))
	}
	fmt.Fprintf(w, "%s, one room after another; medians of %s\n\n%s", r.Provider, report.Count(r.Rounds, "round"), t.Text(""))
}
