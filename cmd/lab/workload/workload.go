// Package workload provides the requests of the demo. It reads them from a Mooncake or Azure
// trace, or generates them with the statistics of a published trace.
package workload

import (
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"time"
)

// Request is one request to a model.
type Request struct {
	Arrival time.Duration // since the start of the workload
	Tokens  uint64        // length of the prompt; at least 1
	Prefix  uint64        // leading tokens shared with an earlier request; at most Tokens
}

// Generate returns n requests, with their token counts multiplied by scale.
func Generate(seed uint64, n int, scale float64) []Request {
	requests, _ := collect(newGenerator(seed), n, scale) // a generator never fails
	return requests
}

// Read returns up to n requests from the start of a trace file, with their token counts
// multiplied by scale. A trace without requests is an error.
func Read(file string, n int, scale float64) ([]Request, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	t, err := newTraceReader(file, f)
	if err != nil {
		return nil, err
	}
	requests, err := collect(t, n, scale)
	if err == nil && len(requests) == 0 {
		return nil, fmt.Errorf("%s: the trace has no requests", file)
	}
	return requests, err
}

func collect(s source, n int, scale float64) (requests []Request, err error) {
	for range n {
		r, err := s.Next()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, err
		}
		requests = append(requests, r.scaled(scale))
	}
	return requests, nil
}

// quantile states that the fraction `at` of a distribution lies below value.
type quantile struct{ at, value float64 }

// The generator follows the conversation trace from the Mooncake paper: 12,031 requests from one hour
// of a chat service. A test recomputes these figures from the trace.
var (
	// mooncakeTokens is the distribution of prompt lengths (mean 12,035, median 6,909). It has a
	// floor, caused by the system prompt, and a long tail. No standard distribution fits both, so the
	// generator interpolates between quantiles.
	mooncakeTokens = []quantile{
		{0, 891}, {0.05, 901}, {0.10, 964}, {0.20, 1662}, {0.30, 3263}, {0.40, 4993}, {0.50, 6909}, {0.60, 9570},
		{0.70, 13196}, {0.80, 17869}, {0.90, 27367}, {0.95, 39552}, {0.97, 52219}, {0.99, 85401}, {0.999, 121301}, {1, 126195},
	}

	// mooncakeShared is the fraction of requests that share a prefix of more than 512 tokens with an
	// earlier request. (All requests share the first 512.) It is given per decile of prompt length,
	// because follow-up turns are longer than first turns.
	mooncakeShared = [10]float64{0.021, 0.187, 0.527, 0.333, 0.368, 0.449, 0.505, 0.530, 0.506, 0.445}

	// mooncakeReuse is the distribution of how much of a prompt is shared, among the requests that
	// mooncakeShared counts. Most of them continue a conversation, so they share a large fraction.
	mooncakeReuse = []quantile{
		{0, 0.015}, {0.05, 0.148}, {0.10, 0.288}, {0.20, 0.519}, {0.30, 0.652}, {0.40, 0.765}, {0.50, 0.847},
		{0.60, 0.905}, {0.70, 0.937}, {0.80, 0.961}, {0.90, 0.981}, {0.95, 0.990}, {1, 1},
	}
)

// valueAt returns the value at quantile u in [0, 1), by linear interpolation between the entries of
// qs.
func valueAt(qs []quantile, u float64) float64 {
	for i := 1; i < len(qs); i++ {
		if lo, hi := qs[i-1], qs[i]; u <= hi.at {
			return lo.value + (hi.value-lo.value)*(u-lo.at)/(hi.at-lo.at)
		}
	}
	return qs[len(qs)-1].value
}

// generator produces requests with Poisson arrivals, one per second on average.
type generator struct {
	rng     *rand.Rand
	at      float64 // next arrival in seconds
	started bool
}

func newGenerator(seed uint64) *generator {
	return &generator{rng: rand.New(rand.NewPCG(seed, 0x6b76666572727931))}
}

// Next returns the next request. It never fails.
func (m *generator) Next() (Request, error) {
	u := m.rng.Float64()
	tokens := uint64(valueAt(mooncakeTokens, u))
	prefix := uint64(traceBlock)
	shared, part := m.rng.Float64(), valueAt(mooncakeReuse, m.rng.Float64())
	if shared < mooncakeShared[int(u*10)] {
		prefix = max(prefix, uint64(part*float64(tokens))/traceBlock*traceBlock)
		if part > 0.995 {
			prefix = tokens // an exact repetition
		}
	}
	if !m.started {
		prefix = 0 // the first request has nothing to share
	}
	r := Request{Arrival: time.Duration(m.at * float64(time.Second)), Tokens: tokens, Prefix: min(prefix, tokens)}
	m.started = true
	m.at += m.rng.ExpFloat64()
	return r, nil
}

// scaled multiplies the token counts. The result has at least one token.
func (r Request) scaled(scale float64) Request {
	tokens := max(1, uint64(math.Round(float64(r.Tokens)*scale)))
	prefix := uint64(float64(r.Prefix) * scale)
	if r.Prefix == r.Tokens {
		prefix = tokens
	}
	r.Tokens, r.Prefix = tokens, min(prefix, tokens)
	return r
}

// source is a traceReader or a generator.
type source interface{ Next() (Request, error) }

// Pace rescales the arrival times to an average of rate requests per second, and keeps their relative
// spacing. With rate 0, all requests arrive at once.
func Pace(requests []Request, rate float64) {
	if len(requests) == 0 {
		return
	}
	first, span := requests[0].Arrival, requests[len(requests)-1].Arrival-requests[0].Arrival
	for i := range requests {
		switch {
		case rate == 0:
			requests[i].Arrival = 0
		case span == 0:
			requests[i].Arrival = time.Duration(float64(i) / rate * float64(time.Second))
		default:
			part := float64(requests[i].Arrival-first) / float64(span)
			requests[i].Arrival = time.Duration(part * float64(len(requests)-1) / rate * float64(time.Second))
		}
	}
}
