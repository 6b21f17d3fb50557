package roombench

import (
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"kvferry/cmd/lab/agent"
	"kvferry/internal/report"
)

// MonitoringResult is the JSON output of bench monitoring.
type MonitoringResult struct {
	Rounds int               `json:"rounds"`
	Cases  []*monitoringCase `json:"cases"`
}

// monitoringCase holds the means of the rounds for one pair of nodes.
type monitoringCase struct {
	Name      string   `json:"name"`
	RoomsPerS float64  `json:"rooms_per_s"`
	Prefill   nodeCost `json:"prefill"`
	Decode    nodeCost `json:"decode"`

	nodes   *Bench
	viewers []*viewer
	rates   []float64
}

// nodeCost is the processor time of one node, in percent of a core. It is scaled to the requested rate,
// so that a pair that falls behind does not look cheaper.
type nodeCost struct {
	Percent       float64 `json:"cpu_percent"`
	MorePercent   float64 `json:"more_percent"`   // increase over the case "off" in the same round
	MarginPercent float64 `json:"margin_percent"` // two standard errors of MorePercent

	rounds []float64 // the first one warms up
}

func (c *nodeCost) summarize(off nodeCost) {
	var more []float64
	for i, percent := range c.rounds {
		more = append(more, percent-off.rounds[i])
	}
	c.Percent, _ = meanAndMargin(c.rounds[1:])
	c.MorePercent, c.MarginPercent = meanAndMargin(more[1:])
}

// Monitoring measures the processor time of rooms at a fixed rate, on three pairs of nodes. The first
// pair records nothing. The other two have the default log, metrics and traces. The third pair also serves
// a router and the web page. progress is called after each round.
func (b *Bench) Monitoring(ctx context.Context, rate int, progress func(round int)) (*MonitoringResult, error) {
	var exports atomic.Int64
	collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		exports.Add(1)
	}))
	defer collector.Close()
	off, on, viewed := *b, *b, *b
	off.flags = []string{"--log-level", "warn", "--drive-unrecorded"}
	on.flags = []string{"--http", "127.0.0.1:0", "--trace-endpoint", collector.URL}
	viewed.flags = on.flags
	r := &MonitoringResult{Rounds: b.config.Rounds}
	err := off.withNodes(ctx, "", func() error {
		return on.withNodes(ctx, "", func() error {
			return viewed.withNodes(ctx, "", func() error {
				r.Cases = []*monitoringCase{
					{Name: "off", nodes: &off},
					{Name: "log, metrics, traces", nodes: &on, viewers: on.scrapers()},
					{Name: "plus router and browser", nodes: &viewed, viewers: slices.Concat(viewed.scrapers(), viewed.routerAndPage())},
				}
				return r.measure(ctx, rate, progress)
			})
		})
	})
	if err == nil && exports.Load() == 0 && on.next > tracedAmong {
		err = fmt.Errorf("the nodes exported no span for %d rooms", on.next)
	}
	return r, err
}

// measure runs the cases at the same time, so that a change in the machine's speed affects all alike.
// Each case opens its rooms in periodic batches. The cases start at staggered times, so that their batches
// do not compete for the processor.
func (r *MonitoringResult) measure(ctx context.Context, rate int, progress func(int)) error {
	turn := time.Duration(r.Cases[0].nodes.config.InFlight[0]) * time.Second / time.Duration(rate*len(r.Cases))
	for round := range 1 + r.Rounds { // round 0 warms up
		var cases errgroup.Group
		for i := range r.Cases {
			cases.Go(func() error { return r.Cases[(i+round)%len(r.Cases)].addRound(ctx, rate) })
			time.Sleep(turn)
		}
		if err := cases.Wait(); err != nil {
			return err
		}
		progress(round)
	}
	for _, c := range r.Cases {
		c.RoomsPerS, _ = meanAndMargin(c.rates[1:])
		c.Prefill.summarize(r.Cases[0].Prefill)
		c.Decode.summarize(r.Cases[0].Decode)
	}
	return nil
}

func (c *monitoringCase) addRound(ctx context.Context, rate int) error {
	b := c.nodes
	before, err := b.usage(ctx)
	if err != nil {
		return err
	}
	var group errgroup.Group
	for _, v := range c.viewers {
		group.Go(func() error { return v.run(ctx, b.config.Duration) })
	}
	group.Go(func() error {
		_, decode, err := b.loop(ctx, agent.Load{InFlight: b.config.InFlight[0], Duration: b.config.Duration, Rate: rate})
		c.rates = append(c.rates, float64(decode.Completed)/b.config.Duration.Seconds())
		return err
	})
	if err := group.Wait(); err != nil {
		return err
	}
	time.Sleep(batchesWait)
	after, err := b.usage(ctx)
	seconds := b.config.Duration.Seconds() * c.rates[len(c.rates)-1] / float64(rate)
	c.Prefill.rounds = append(c.Prefill.rounds, 100*(after.prefill-before.prefill).Seconds()/seconds)
	c.Decode.rounds = append(c.Decode.rounds, 100*(after.decode-before.decode).Seconds()/seconds)
	return err
}

// meanAndMargin returns the mean and twice its standard error.
func meanAndMargin(values []float64) (mean, margin float64) {
	n, squares := float64(len(values)), 0.0
	for _, v := range values {
		mean += v / n
	}
	for _, v := range values {
		squares += (v - mean) * (v - mean)
	}
	return mean, 2 * math.Sqrt(report.Ratio(squares, n*(n-1)))
}

// WriteText prints the result as a table.
func (r *MonitoringResult) WriteText(w io.Writer) {
	t := report.Table{{"MONITORING", "ROOMS/S", "PREFILL %", "MORE", "DECODE %", "MORE"}}
	for i, c := range r.Cases {
		row := []any{c.Name, formatRate(c.RoomsPerS)}
		for _, n := range []nodeCost{c.Prefill, c.Decode} {
			more := ""
			if i > 0 {
				more = fmt.Sprintf("%.1f +/- %.1f", n.MorePercent, n.MarginPercent)
			}
			row = append(row, fmt.Sprintf("%.1f", n.Percent), more)
		}
		t.Add(row...)
	}
	fmt.Fprintf(w, "percent of one core for each node; means of %s\n\n%s", report.Count(r.Rounds, "round"), t.Text(""))
}
