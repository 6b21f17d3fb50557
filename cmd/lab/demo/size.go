package demo

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"

	"kvferry/cmd/lab/agent"
	"kvferry/cmd/lab/workload"
	"kvferry/internal/report"
	"kvferry/kv"
)

const (
	// targetBytes is how much a demo aims to transfer when it chooses the number of layers. It is well
	// above the 4 GiB that the help promises, and takes only seconds on a slow machine.
	targetBytes = 5 << 30
	// minBytes is the least that a demo transfers if it may choose the number of rooms.
	minBytes = 9 << 29

	// memoryMax bounds the pools. Larger pools are slower, because the first touch of a page costs
	// more than reusing one.
	memoryMax = 8 << 30
	// memoryShare is the fraction of free memory for the pools. The rest is left for socket buffers
	// and other processes.
	memoryShare = 0.5

	metaRows  = 256 // bounds the open rooms per engine
	metaBytes = 256 // per metadata row; enough for sampling state and the first token

	// slotsMax bounds the state slots per engine; each open room needs one. All slots together may
	// take 1/slotShare of the memory budget.
	slotsMax  = 64
	slotShare = 4
)

// Defaults and limits of Config.
const (
	GeneratedRooms = 128 // enough for a meaningful p99
	GeneratedScale = 0.1 // fits the memory of a small machine
	TraceRooms     = 200
	RoomsMax       = 1 << 20
)

// Config holds the flags of "kvferry demo". A zero count or size selects the flag's default.
type Config struct {
	DecodeInstances int
	Rooms           int
	Rate            float64
	Seed            uint64
	Trace           string
	Scale           float64
	Layers          int
	FlipByte        bool
	OwnPages, Ring  bool // see agent.EngineSpec

	Notes    io.Writer // receives what was scaled and which nodes were started
	Progress io.Writer // a terminal for the progress line, or io.Discard
}

// Plan is a demo with all its sizes chosen.
type Plan struct {
	Config
	prefill, decode *kv.Deployment
	fit             *kv.Fit
	prefillPages    uint32
	decodePages     uint32
	rooms           []workload.Request
	chunk           uint64
	notes           []string // what was scaled, and why
	sizedByUser     bool
}

// NewPlan chooses the requests, layers and pool sizes for two compatible deployments. memory is
// the free memory of the machine in bytes.
func NewPlan(c Config, prefill, decode *kv.Deployment, memory uint64) (*Plan, error) {
	sizedByUser := c.Layers != 0 || c.Scale != 0 || c.Trace != ""
	if decode.TP*decode.PP*decode.DP == 1 {
		c.DecodeInstances = cmp.Or(c.DecodeInstances, 2)
	}
	if c.Trace == "" {
		c.Scale = cmp.Or(c.Scale, GeneratedScale)
	}
	c.DecodeInstances, c.Scale = cmp.Or(c.DecodeInstances, 1), cmp.Or(c.Scale, 1)
	s := &Plan{Config: c, sizedByUser: sizedByUser, chunk: max(16, uint64(math.Round(agent.ChunkTokens*min(1, c.Scale))))}
	// A small model needs more generated rooms to reach minBytes.
	for n := cmp.Or(c.Rooms, GeneratedRooms); ; n += n/2 + 1 {
		var err error
		if c.Trace == "" {
			s.rooms = workload.Generate(c.Seed, n, c.Scale)
		} else if s.rooms, err = workload.Read(c.Trace, cmp.Or(c.Rooms, TraceRooms), c.Scale); err != nil {
			return nil, fmt.Errorf("--trace: %w", err)
		} else if len(s.rooms) < c.Rooms {
			return nil, fmt.Errorf("--trace: the trace has %d requests, want %d (--rooms)", len(s.rooms), c.Rooms)
		}
		if err := s.settle(prefill, decode, memory); err != nil {
			return nil, err
		}
		if c.Rooms != 0 || c.Trace != "" || s.moved() >= minBytes || n >= RoomsMax/2 {
			break
		}
	}
	if c.Scale != 1 {
		s.notes = append(s.notes, fmt.Sprintf("token counts and chunk size multiplied by %v: chunks of %d tokens", c.Scale, s.chunk))
	}
	workload.Pace(s.rooms, c.Rate)
	return s, nil
}

// introduction returns the lines that say what the demo is about to do, and with which sizes.
func (s *Plan) introduction() []string {
	lines := []string{"This demo starts prefill and decode nodes on this machine, moves made-up KV caches between them, and checks every byte."}
	if !s.sizedByUser {
		return append(lines, fmt.Sprintf("To finish soon, it uses %d of the model's layers and %d short requests.", len(modelLayers(s.prefill)), len(s.rooms)))
	}
	for _, note := range s.notes {
		lines = append(lines, "scaled: "+note)
	}
	return lines
}

// settle chooses the layers and the pools for the rooms.
func (s *Plan) settle(prefill, decode *kv.Deployment, memory uint64) error {
	s.notes = nil
	budget := min(uint64(float64(memory)*memoryShare), memoryMax)
	all := modelLayers(prefill)
	least := max(prefill.PP, decode.PP)
	layers, why := s.Layers, "set by --layers"
	if layers == 0 {
		layers = len(all)
		s.cut(prefill, decode, layers)
		if total := s.moved(); total > targetBytes {
			layers = max(least, int(math.Ceil(float64(layers)*targetBytes/float64(total))))
			why = fmt.Sprintf("the rooms would move %s", report.Bytes(total))
		}
		for ; layers > least; layers-- {
			s.cut(prefill, decode, layers)
			if s.need() <= budget {
				break
			}
			why = fmt.Sprintf("the pools are limited to %s of memory", report.Bytes(budget))
		}
	}
	if layers < least || layers > len(all) {
		return fmt.Errorf("--layers is %d, want %d (one for each pipeline stage) to %d", layers, least, len(all))
	}
	s.cut(prefill, decode, layers)
	s.giveSlots(budget)
	if s.need() > budget {
		return fmt.Errorf("the largest request, %d tokens of %d layers, needs %s in pools, but only %s is available: ask for a smaller --scale or fewer --layers",
			s.largest(), layers, report.Bytes(s.need()), report.Bytes(budget))
	}
	if layers < len(all) {
		s.notes = append(s.notes, fmt.Sprintf("layers %d -> %d: %s", len(all), layers, why))
	}
	return s.pools(budget)
}

// cut truncates the model of both sides to the given number of layers.
func (s *Plan) cut(prefill, decode *kv.Deployment, layers int) {
	s.prefill, s.decode = cutLayers(prefill, layers), cutLayers(decode, layers)
}

// giveSlots sets the number of state slots per engine, if the model keeps state per request.
func (s *Plan) giveSlots(budget uint64) {
	each := slotBytes(s.prefill) + uint64(s.DecodeInstances)*slotBytes(s.decode)
	if each == 0 {
		return
	}
	slots := uint32(max(1, min(slotsMax, budget/slotShare/each)))
	s.prefill.Slots, s.decode.Slots = slots, slots
}

// pools sizes each pool for the largest room, plus up to eight average ones. It also sets s.fit, and
// returns an error if the scaled deployments are incompatible.
func (s *Plan) pools(budget uint64) error {
	perToken := s.tokenBytes()
	total := uint64(0)
	for _, r := range s.rooms {
		total += r.Tokens
	}
	mean := total / uint64(max(1, len(s.rooms)))
	tokens := max(s.largest(), min(s.largest()+8*mean, (budget-min(budget, s.slotBytes()))/max(1, perToken)))
	pages := func(d *kv.Deployment) uint32 {
		return uint32(min(math.MaxInt32, tokens/uint64(d.PageTokens)+2))
	}
	s.prefillPages, s.decodePages = pages(s.prefill), pages(s.decode)
	s.fit = kv.MatchDeployments(s.prefill, s.decode, s.prefillPages, s.decodePages).ByPosition()
	if !s.fit.Compatible() {
		return fmt.Errorf("after scaling the deployments for the demo: %w", s.fit.Reasons()[0])
	}
	note := fmt.Sprintf("pools of %s tokens", report.Grouped(tokens))
	if s.slotBytes() > 0 {
		note += fmt.Sprintf(" and %d slots", s.prefill.Slots)
	}
	s.notes = append(s.notes, fmt.Sprintf("%s: %s for all engines", note, report.Bytes(tokens*perToken+s.slotBytes())))
	return nil
}

// slotBytes returns the memory of all slots in all engines.
func (s *Plan) slotBytes() uint64 {
	return uint64(s.prefill.Slots)*slotBytes(s.prefill) + uint64(s.decode.Slots)*uint64(s.DecodeInstances)*slotBytes(s.decode)
}

func (s *Plan) largest() uint64 {
	n := uint64(0)
	for _, r := range s.rooms {
		n = max(n, r.Tokens)
	}
	return n
}

// need returns the memory that all engines together need to run the largest room.
func (s *Plan) need() uint64 { return s.largest()*s.tokenBytes() + s.slotBytes() }

// tokenBytes returns the memory that one token takes in all engines.
func (s *Plan) tokenBytes() uint64 {
	return tokenBytes(s.prefill) + uint64(s.DecodeInstances)*tokenBytes(s.decode)
}

// moved returns the bytes that all rooms transfer with the current layers.
func (s *Plan) moved() uint64 {
	i, reasons := s.decode.Instance(1)
	if len(reasons) > 0 {
		return 0 // Plan.pools reports the reasons
	}
	total := uint64(0)
	for _, r := range s.rooms {
		total += i.RequestBytes(r.Prefix, r.Tokens)
	}
	return total
}

// tokenBytes returns the memory that one token takes in all engines of an instance.
func tokenBytes(d *kv.Deployment) uint64 {
	return (instanceBytes(*d, 2, d.Slots) - instanceBytes(*d, 1, d.Slots)) / uint64(d.PageTokens)
}

// slotBytes returns the memory that one slot takes in all engines of an instance.
func slotBytes(d *kv.Deployment) uint64 { return instanceBytes(*d, 1, 2) - instanceBytes(*d, 1, 1) }

func instanceBytes(d kv.Deployment, pages, slots uint32) (total uint64) {
	d.Slots = slots
	i, reasons := d.Instance(pages)
	if len(reasons) > 0 {
		return 0 // Plan.pools reports the reasons
	}
	for _, e := range i.Engines {
		for _, bytes := range e.RegionBytes {
			total += bytes
		}
	}
	return total
}

// modelLayers returns the layers of all components in ascending order.
func modelLayers(d *kv.Deployment) []int {
	var all []int
	for _, c := range d.Model.Components {
		all = append(all, c.Layers...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// cutLayers returns a copy of d with metadata rows and only the first n layers. It drops the
// components that have no layers left.
func cutLayers(d *kv.Deployment, n int) *kv.Deployment {
	out := *d
	out.MetaRows, out.MetaRowBytes = metaRows, metaBytes
	all := modelLayers(d)
	if n >= len(all) {
		return &out
	}
	out.Model.Components = nil
	for _, c := range d.Model.Components {
		kept, _ := slices.BinarySearch(c.Layers, all[n])
		c.Layers = c.Layers[:kept]
		if kept > 0 {
			out.Model.Components = append(out.Model.Components, c)
		}
	}
	if len(d.PPLayers) > 0 {
		out.PPLayers = shrinkStages(d.PPLayers, n)
	}
	return &out
}

// shrinkStages removes layers from the largest stages until n layers remain.
func shrinkStages(stages []int, n int) []int {
	out, left := slices.Clone(stages), -n
	for _, l := range stages {
		left += l
	}
	for ; left > 0; left-- {
		largest := 0 // on a tie, the later stage shrinks
		for i := range out {
			if out[i] >= out[largest] {
				largest = i
			}
		}
		out[largest]--
	}
	return out
}
