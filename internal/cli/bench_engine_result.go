package cli

import (
	"fmt"
	"io"
)

// engineResult is what -o json prints. Figures are medians of the rounds.
type engineResult struct {
	Provider string       `json:"provider"`
	Rounds   int          `json:"rounds"`
	Sizes    []engineSize `json:"sizes"`
}

// engineSize is one size of rooms, one in flight.
type engineSize struct {
	Model     string       `json:"model"`
	Tokens    uint64       `json:"tokens"`
	RoomBytes uint64       `json:"room_bytes"`
	Socket    engineFigure `json:"socket"`   // engines of another process
	Inside    engineFigure `json:"inside"`   // engines inside of the nodes
	MoreUS    float64      `json:"more_us"`  // p50 at the socket, beyond that inside
	Fraction  float64      `json:"fraction"` // bytes a second at the socket, of those inside
}

type engineFigure struct {
	RoomsPerS float64 `json:"rooms_per_s"`
	P50US     float64 `json:"p50_us"`
	P99US     float64 `json:"p99_us"`
	GBPerS    float64 `json:"gb_per_s"` // of a room, by its p50
}

func (s *engineSize) fill(inside, socket []roomFigures) {
	figure := func(of []roomFigures) engineFigure {
		f := engineFigure{
			RoomsPerS: middle(of, func(f roomFigures) float64 { return f.PerS }),
			P50US:     middle(of, func(f roomFigures) float64 { return microseconds(f.P50) }),
			P99US:     middle(of, func(f roomFigures) float64 { return microseconds(f.P99) }),
		}
		f.GBPerS = over(float64(s.RoomBytes)/1e3, f.P50US)
		return f
	}
	s.Inside, s.Socket = figure(inside), figure(socket)
	s.MoreUS, s.Fraction = s.Socket.P50US-s.Inside.P50US, over(s.Socket.GBPerS, s.Inside.GBPerS)
}

func (r *engineResult) print(w io.Writer, output string) error {
	if output == "json" {
		return writeJSON(w, r)
	}
	if _, err := fmt.Fprintf(w, "%s, one room after another; medians of %d round%s\n\n", r.Provider, r.Rounds, plural(r.Rounds)); err != nil {
		return err
	}
	t := table{head: []string{"ROOM", "ENGINES", "ROOMS/S", "P50 US", "P99 US", "GB/S", "MORE US", "FRACTION"}}
	for i := range r.Sizes {
		s := &r.Sizes[i]
		for _, row := range []struct {
			name string
			engineFigure
			more []string
		}{{"inside", s.Inside, []string{"", ""}}, {"socket", s.Socket, []string{fmt.Sprintf("%.0f", s.MoreUS), fmt.Sprintf("%.2f", s.Fraction)}}} {
			t.add(append([]string{
				humanBytes(s.RoomBytes), row.name, humanRoomsPerS(row.RoomsPerS), grouped(uint64(row.P50US)), grouped(uint64(row.P99US)), humanRate(row.GBPerS),
			}, row.more...)...)
		}
	}
	return t.write(w, "")
}
