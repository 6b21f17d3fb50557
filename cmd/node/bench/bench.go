// Package bench measures how fast the providers of transport/rdma move KV caches, as "kvferry bench" does.
// Run "go doc kvferry/internal/lab/bench NAME" for the documentation of a name.
package bench

import (
	"context"
	"io"

	"kvferry/internal/lab/bench"
)

// What to measure, the results, and the errors.
type (
	Config          = bench.Config
	LimitsConfig    = bench.LimitsConfig
	PlanConfig      = bench.PlanConfig
	TransportConfig = bench.TransportConfig
	Rows            = bench.Rows
	Spec            = bench.Spec

	Limits    = bench.Limits
	Plan      = bench.Plan
	Rate      = bench.Rate
	Round     = bench.Round
	Transport = bench.Transport

	FieldError      = bench.FieldError
	WrongBytesError = bench.WrongBytesError
)

// The sizes of a measurement, and the ways in which rows lie in a pool.
const (
	BatchBytes = bench.BatchBytes
	BlockMin   = bench.BlockMin
	BlockMax   = bench.BlockMax
	PoolMax    = bench.PoolMax

	Contiguous = bench.Contiguous
	Gathered   = bench.Gathered
	Scattered  = bench.Scattered
	Spread     = bench.Spread
	Strided    = bench.Strided
)

// Providers names the providers that can be measured.
var Providers = bench.Providers

// MeasureLimits measures the machine's limits, with which the providers are compared.
func MeasureLimits(ctx context.Context, c LimitsConfig) ([]Limits, error) {
	return bench.MeasureLimits(ctx, c)
}

// MeasurePlan measures how long it takes to plan a request's copies.
func MeasurePlan(c PlanConfig) (*Plan, error) { return bench.MeasurePlan(c) }

// MeasureTransport measures providers, each beside its limit.
func MeasureTransport(ctx context.Context, c TransportConfig) ([]Transport, error) {
	return bench.MeasureTransport(ctx, c)
}

// Serve is the receiving process of a measurement.
func Serve(in io.Reader, out io.Writer) error { return bench.Serve(in, out) }

// Median returns the median, or 0 for an empty list.
func Median(of []float64) float64 { return bench.Median(of) }
