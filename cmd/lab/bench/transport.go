package bench

import (
	"cmp"
	"context"
)

// TransportConfig configures MeasureTransport.
type TransportConfig struct {
	Config
	Provider string
	Blocks   []uint64 // row sizes in bytes; each is measured separately
	Batch    int      // rows per write; 0 means as many as fit into BatchBytes
	Rows     Rows
	TLS      bool // also measure tcp with mutual TLS, between the same pools
}

// Transport is a provider's throughput for one row size.
type Transport struct {
	Provider    string `json:"provider"`
	Processes   int    `json:"processes"`
	Rows        Rows   `json:"rows"`
	Block       uint64 `json:"block"`
	Batch       int    `json:"batch"`
	Connections int    `json:"connections,omitempty"`

	// GBPerS and LimitGBPerS are medians of the rounds, and Fraction is their ratio. Limit names the
	// baseline.
	GBPerS      float64 `json:"gb_per_s"`
	LimitGBPerS float64 `json:"limit_gb_per_s"`
	Fraction    float64 `json:"fraction"`
	Limit       string  `json:"limit"`

	// For strided rows only: GBPerS64K is the provider's throughput with scattered 64 KiB rows, and
	// FractionOf64K is GBPerS / GBPerS64K.
	GBPerS64K     float64 `json:"gb_per_s_64k,omitempty"`
	FractionOf64K float64 `json:"fraction_of_64k,omitempty"`

	// CPU seconds per GB, over all participating processes. Background load affects these least.
	CPUPerGB      float64 `json:"cpu_s_per_gb"`
	LimitCPUPerGB float64 `json:"limit_cpu_s_per_gb"`

	// With TransportConfig.TLS only: the figures of tcp with TLS. TLSFraction is TLSGBPerS / GBPerS.
	TLSGBPerS   float64 `json:"tls_gb_per_s,omitempty"`
	TLSFraction float64 `json:"tls_fraction,omitempty"`
	TLSCPUPerGB float64 `json:"tls_cpu_s_per_gb,omitempty"`

	OthersCores float64 `json:"others_cores"` // cores used by other processes meanwhile
	Rounds      []Round `json:"rounds"`
}

// Round is one round of a measurement.
type Round struct {
	GBPerS      float64 `json:"gb_per_s"`
	LimitGBPerS float64 `json:"limit_gb_per_s"`
	GBPerS64K   float64 `json:"gb_per_s_64k,omitempty"`
	TLSGBPerS   float64 `json:"tls_gb_per_s,omitempty"`
}

// wideBlock is the row size that strided rows are compared with. It is a typical page size.
const wideBlock = 64 << 10

// Check returns a *FieldError if the configuration is invalid.
func (c *TransportConfig) Check() (err error) {
	for _, block := range c.Blocks {
		err = cmp.Or(err, new(c.spec(block)).check())
	}
	if c.Rows == Strided {
		err = cmp.Or(err, new(c.wide()).check())
	}
	return err
}

func (c *TransportConfig) spec(block uint64) Spec {
	return Spec{Rows: c.Rows, Block: block, Batch: batchOf(block, c.Batch), Pool: c.Pool}
}

func (c *TransportConfig) wide() Spec {
	return Spec{Rows: Scattered, Block: wideBlock, Batch: batchOf(wideBlock, 0), Pool: c.Pool}
}

// MeasureTransport measures a provider and its baseline alternately. The baseline is the raw loop for
// tcp, and the fastest single-threaded copy for the other providers.
func MeasureTransport(ctx context.Context, c TransportConfig) (out []Transport, err error) {
	return measureBlocks(ctx, c.Config, c.Provider, c.Blocks, func(s *sender, block uint64) (*Transport, error) { return s.transport(ctx, &c, block) })
}

func (s *sender) transport(ctx context.Context, c *TransportConfig, block uint64) (*Transport, error) {
	spec := c.spec(block)
	l, err := newLayout(spec)
	if err != nil {
		return nil, err
	}
	provider := &subject{name: c.Provider, run: s.writer(s.plain, l).run, pass: l.writes}
	limits, err := s.limits(ctx, c.Provider, l)
	if err != nil {
		return nil, err
	}
	all := append(limits, provider)
	var wide, encrypted *subject
	if c.Rows == Strided {
		w, err := newLayout(c.wide())
		if err != nil {
			return nil, err
		}
		wide = &subject{name: c.Provider, run: s.writer(s.plain, w).run, pass: w.writes}
		all = append(all, wide)
	}
	if c.TLS {
		if err := s.connectTLS(ctx); err != nil {
			return nil, err
		}
		encrypted = &subject{name: "tcp with TLS", run: s.writer(s.encrypted, l).run, pass: l.writes}
		all = append(all, encrypted)
	}
	cores, err := s.takeTurns(ctx, all)
	if err != nil {
		return nil, err
	}
	t := &Transport{Provider: c.Provider, Processes: 2, Rows: c.Rows, Block: block, Batch: spec.Batch, OthersCores: cores}
	if s.local != nil {
		t.Processes = 1
	}
	if c.Provider == "tcp" {
		t.Connections = c.Connections
	}
	t.sum(provider, best(limits), wide, encrypted)
	return t, nil
}

// limits returns the baselines for a provider.
func (s *sender) limits(ctx context.Context, provider string, l *layout) ([]*subject, error) {
	if provider != "tcp" {
		return s.copies(l)
	}
	p, err := s.loop(ctx, l)
	return []*subject{p}, err
}

// sum fills in the figures from the measured subjects. wide and encrypted may be nil.
func (t *Transport) sum(provider, limit, wide, encrypted *subject) {
	t.GBPerS, t.LimitGBPerS, t.Limit = provider.gbPerS(), limit.gbPerS(), limit.name
	t.Fraction = t.GBPerS / t.LimitGBPerS
	t.CPUPerGB, t.LimitCPUPerGB = provider.median(Rate.cpuPerGB), limit.median(Rate.cpuPerGB)
	for i := range provider.rates {
		t.Rounds = append(t.Rounds, Round{GBPerS: provider.rates[i].GBPerS(), LimitGBPerS: limit.rates[i].GBPerS()})
		if wide != nil {
			t.Rounds[i].GBPerS64K = wide.rates[i].GBPerS()
		}
	}
	if wide != nil {
		t.GBPerS64K = wide.gbPerS()
		t.FractionOf64K = t.GBPerS / t.GBPerS64K
	}
	if encrypted != nil {
		t.TLSGBPerS, t.TLSCPUPerGB = encrypted.gbPerS(), encrypted.median(Rate.cpuPerGB)
		t.TLSFraction = t.TLSGBPerS / t.GBPerS
		for i, r := range encrypted.rates {
			t.Rounds[i].TLSGBPerS = r.GBPerS()
		}
	}
}
