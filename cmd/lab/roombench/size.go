package roombench

import (
	"cmp"
	"fmt"
	"slices"

	"kvferry/actors"
	"kvferry/cmd/lab/agent"
	"kvferry/cmd/lab/bench"
	"kvferry/internal/hostmem"
	"kvferry/internal/report"
	"kvferry/kv"
	"kvferry/kv/kvfile"
)

// benchModel returns a tiny model, so that the overhead per room dominates the measurement.
func benchModel() kv.Model {
	of := func(name string) kv.Component {
		return kv.Component{Name: name, Kind: kv.Paged, Layers: []int{0, 1}, Heads: 1, HeadBytes: 256, DType: kv.BF16}
	}
	return kv.Model{ID: "bench", Revision: "1", Components: []kv.Component{of("k"), of("v")}}
}

// Defaults and limits of Config.
const (
	// InFlightMax bounds each entry of Config.InFlight. It equals a decode engine's default limit of
	// open rooms.
	InFlightMax = 4096

	// DefaultPage is the most common page size of serving engines, in tokens.
	DefaultPage = 16

	// LargeModel and LargePage are the defaults when Config.Bytes is set. They give pages of
	// 64 KiB per tensor, the default block of "bench transport".
	LargeModel = "llama-3.1-8b"
	LargePage  = 32

	// roomPagesMax keeps the time to plan a room far below the time to transfer it.
	roomPagesMax = 1 << 16
)

// Config holds the flags of "kvferry bench rooms".
type Config struct {
	// Duration and Rounds apply to all measurements. The other embedded fields configure the
	// transport measurement that large rooms are compared with.
	bench.Config
	Launch   agent.Launcher
	Provider string
	InFlight []int
	Model    string
	Page     int
	Tokens   uint64
	Bytes    uint64 // if set, rooms have this size and scattered pages
	Profile  string
	Messages bool
	Sockets  bool // each node also gets an engine at its engine socket, with a pool of its own
}

// New computes the size of the rooms and pools, and checks that they fit into free memory.
func New(c Config) (*Bench, error) {
	free, err := hostmem.Free(hostmem.Host)
	if err != nil {
		return nil, err
	}
	return sized(c, free)
}

// sized is New with the given bytes of free memory.
func sized(c Config, free uint64) (_ *Bench, err error) {
	if c.Bytes > 0 && c.Model == "" {
		c.Model, c.Page = LargeModel, cmp.Or(c.Page, LargePage)
	}
	model, page := benchModel(), uint64(cmp.Or(c.Page, DefaultPage))
	if c.Model != "" {
		if model, err = kvfile.Model(c.Model); err != nil {
			return nil, fmt.Errorf("--model: %w", err)
		}
	}
	b := &Bench{config: c, large: c.Bytes > 0, tokens: cmp.Or(c.Tokens, page), next: 1}
	b.flags = []string{"--log-level", "warn", "--drive-probe", fmt.Sprint("--drive-count=", c.Messages)}
	// Size the pools for twice the open rooms, for two reasons. Decode gives only part of its pool to
	// rooms that have no pages at prefill yet. A room also keeps its pages briefly after it ends.
	most := slices.Max(c.InFlight)
	b.rooms = 2 * (most + agent.Ahead(most))
	b.deployment = &kv.Deployment{
		Model: model, TP: 1, PP: 1, DP: 1, PageTokens: uint32(page), Layout: kv.NHD,
		MetaRowBytes: actors.MetaHeader,
	}
	pageBytes := model.TokenBytes() * float64(page)
	b.block = uint64(pageBytes) / uint64(tensorsOf(&model))
	if b.large {
		b.tokens = uint64((float64(c.Bytes)+pageBytes-1)/pageBytes) * page
	}
	pages := (b.tokens + page - 1) / page
	if pages > roomPagesMax {
		return nil, fmt.Errorf("a room is %d pages (--bytes, --tokens, --page, --model), want at most %d", pages, roomPagesMax)
	}
	b.RoomBytes = uint64(float64(b.tokens) * model.TokenBytes())
	all := pages * uint64(b.rooms)
	rows := uint64(b.rooms)
	if b.large {
		all *= 2
		rows += all // the agent scatters the free pages by opening one room for each page
	}
	if all > 1<<31 {
		return nil, fmt.Errorf("--in-flight is %d with rooms of %d pages, which needs %d pages, want at most %d", most, pages, all, uint64(1)<<31)
	}
	b.pages, b.deployment.MetaRows = uint32(all), uint32(rows)+1
	if c.Sockets {
		all += uint64(b.socketPages())
	}
	need := 2 * all * uint64(pageBytes) // both sides allocate their pools whole
	if need > free/10*9 {
		return nil, fmt.Errorf("the pools for %s of %s in flight need %s of memory (--in-flight, --bytes, --tokens), want at most %s, which is 90%% of the free memory",
			report.Count(most, "room"), report.Bytes(b.RoomBytes), report.Bytes(need), report.Bytes(free/10*9))
	}
	return b, nil
}

// tensorsOf counts the paged tensors of a model, excluding sliding windows.
func tensorsOf(m *kv.Model) int {
	n := 0
	for i := range m.Components {
		if c := &m.Components[i]; c.Kind == kv.Paged && c.Window == 0 {
			n += len(c.Layers)
		}
	}
	return max(1, n)
}
