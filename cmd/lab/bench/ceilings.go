package bench

import "context"

// LimitsConfig configures MeasureLimits.
type LimitsConfig struct {
	Config
	Blocks []uint64
}

// Limits holds the machine's limits for one row size, in GB/s.
type Limits struct {
	Block       uint64 `json:"block"`
	Batch       int    `json:"batch"`
	Connections int    `json:"connections"` // used by the raw loop

	// Single-threaded copies. Contiguous is the fastest method for consecutive rows. Copy, Prefetch
	// and Stream are the three methods for scattered rows, and CopyLimit is the fastest of them.
	Contiguous  float64 `json:"contiguous_gb_per_s"`
	Copy        float64 `json:"copy_gb_per_s"`
	Prefetch    float64 `json:"copy_prefetch_gb_per_s"`
	Stream      float64 `json:"stream_prefetch_gb_per_s"`
	CopyLimit   float64 `json:"copy_limit_gb_per_s"`
	CopyLimitBy string  `json:"copy_limit_by"`

	// The throughput of the raw loop with Scattered, Gathered and Spread rows. TCPCPUPerGB is the CPU
	// seconds per GB of both processes, with Scattered rows.
	TCPLimit    float64 `json:"tcp_limit_gb_per_s"`
	TCPGathered float64 `json:"tcp_gathered_gb_per_s"`
	TCPSpread   float64 `json:"tcp_spread_gb_per_s"`
	TCPCPUPerGB float64 `json:"tcp_cpu_s_per_gb"`

	OthersCores float64 `json:"others_cores"` // cores used by other processes meanwhile
}

// Check returns a *FieldError if the configuration is invalid.
func (c *LimitsConfig) Check() error {
	return (&TransportConfig{Config: c.Config, Blocks: c.Blocks, Rows: Scattered}).Check()
}

func (c *LimitsConfig) spec(r Rows, block uint64) Spec {
	return Spec{Rows: r, Block: block, Batch: batchOf(block, 0), Pool: c.Pool}
}

// MeasureLimits measures the machine's limits for each row size.
func MeasureLimits(ctx context.Context, c LimitsConfig) (out []Limits, err error) {
	return measureBlocks(ctx, c.Config, "", c.Blocks, func(s *sender, block uint64) (*Limits, error) { return s.ceilings(ctx, &c, block) })
}

func (s *sender) ceilings(ctx context.Context, c *LimitsConfig, block uint64) (*Limits, error) {
	var all []*subject
	by := map[Rows][]*subject{} // the Scattered list has the copy kernels first, then the raw loop
	for _, rows := range []Rows{Contiguous, Scattered, Gathered, Spread} {
		l, err := newLayout(c.spec(rows, block))
		if err != nil {
			return nil, err
		}
		if rows == Contiguous || rows == Scattered {
			if by[rows], err = s.copies(l); err != nil {
				return nil, err
			}
		}
		if rows != Contiguous {
			p, err := s.loop(ctx, l)
			if err != nil {
				return nil, err
			}
			by[rows] = append(by[rows], p)
		}
		all = append(all, by[rows]...)
	}
	cores, err := s.takeTurns(ctx, all)
	if err != nil {
		return nil, err
	}
	copies, loop := by[Scattered][:len(kernels)], by[Scattered][len(kernels)]
	limit := best(copies)
	return &Limits{
		Block: block, Batch: batchOf(block, 0), Connections: c.Connections,
		Contiguous: best(by[Contiguous]).gbPerS(),
		Copy:       copies[0].gbPerS(), Prefetch: copies[1].gbPerS(), Stream: copies[2].gbPerS(),
		CopyLimit: limit.gbPerS(), CopyLimitBy: limit.name,
		TCPLimit: loop.gbPerS(), TCPGathered: by[Gathered][0].gbPerS(), TCPSpread: by[Spread][0].gbPerS(),
		TCPCPUPerGB: loop.median(Rate.cpuPerGB), OthersCores: cores,
	}, nil
}
