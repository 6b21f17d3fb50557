package roombench

import (
	"fmt"
	"io"

	"kvferry/cmd/lab/agent"
	"kvferry/cmd/lab/bench"
	"kvferry/cmd/lab/plot"
	"kvferry/internal/report"
)

// Result is the JSON output of bench rooms. Its figures are medians of the rounds, or ratios of such
// medians.
type Result struct {
	Provider      string        `json:"provider"`
	Model         string        `json:"model"`
	Tokens        uint64        `json:"tokens"`
	RoomBytes     uint64        `json:"room_bytes"`
	Rounds        int           `json:"rounds"`
	RemotingRTTUS float64       `json:"remoting_rtt_us"` // p50, one request in flight
	LimitGBPerS   float64       `json:"limit_gb_per_s,omitempty"`
	InFlight      []*caseResult `json:"in_flight"`
}

// caseResult holds the figures for one number of rooms in flight.
type caseResult struct {
	InFlight int `json:"in_flight"`
	timing
	CPUUSPerRoom  float64 `json:"cpu_us_per_room"` // both nodes together
	RemotingPerS  float64 `json:"remoting_per_s,omitempty"`
	CPUUSPerReq   float64 `json:"cpu_us_per_request,omitempty"` // per echo request, both nodes together
	RateFraction  float64 `json:"rate_fraction,omitempty"`      // rooms_per_s / remoting_per_s
	LatencyFactor float64 `json:"latency_factor"`               // p50_us / remoting_rtt_us

	Verified             timing  `json:"verified"` // with the setting verify=all; all other figures are without sums
	VerifiedCPUUSPerRoom float64 `json:"verified_cpu_us_per_room"`

	GBPerS      float64 `json:"gb_per_s"`
	LimitGBPerS float64 `json:"limit_gb_per_s,omitempty"` // measured by bench transport
	Fraction    float64 `json:"fraction,omitempty"`

	Messages []messageCount `json:"messages,omitempty"`
	Rounds   []round        `json:"rounds"`
}

type round struct {
	timing
	RemotingPerS float64 `json:"remoting_per_s,omitempty"`

	roomCPU, requestCPU float64 // microseconds, both nodes
	limitGBPerS         float64
}

// timing is the rate and latency of rooms.
type timing struct {
	RoomsPerS float64 `json:"rooms_per_s"`
	P50US     float64 `json:"p50_us"`
	P99US     float64 `json:"p99_us"`
}

func timingOf(m agent.Measurement) timing {
	return timing{m.PerS, report.Micros(m.P50), report.Micros(m.P99)}
}

func roundOf(prefill, decode agent.Measurement) round {
	return round{timing: timingOf(decode), roomCPU: report.Micros(prefill.CPU+decode.CPU) / float64(decode.Completed)}
}

func median(rounds []round, figure func(round) float64) float64 {
	return bench.Median(report.Each(rounds, figure))
}

func medianTiming(rounds []round) timing {
	return timing{
		median(rounds, func(r round) float64 { return r.RoomsPerS }),
		median(rounds, func(r round) float64 { return r.P50US }),
		median(rounds, func(r round) float64 { return r.P99US }),
	}
}

// summarize computes the medians and ratios from the rounds.
func (r *Result) summarize(roundTripUS float64) {
	var all []round
	for _, c := range r.InFlight {
		all = append(all, c.Rounds...)
	}
	r.RemotingRTTUS, r.LimitGBPerS = roundTripUS, median(all, func(r round) float64 { return r.limitGBPerS })
	for _, c := range r.InFlight {
		c.timing = medianTiming(c.Rounds)
		c.CPUUSPerRoom = median(c.Rounds, func(r round) float64 { return r.roomCPU })
		c.CPUUSPerReq = median(c.Rounds, func(r round) float64 { return r.requestCPU })
		c.RemotingPerS = median(c.Rounds, func(r round) float64 { return r.RemotingPerS })
		c.RateFraction, c.LatencyFactor = report.Ratio(c.RoomsPerS, c.RemotingPerS), report.Ratio(c.P50US, roundTripUS)
		c.GBPerS, c.LimitGBPerS = c.RoomsPerS*float64(r.RoomBytes)/1e9, r.LimitGBPerS
		c.Fraction = report.Ratio(c.GBPerS, c.LimitGBPerS)
	}
}

// messageCount is how often one kind of actor receives one type of message.
type messageCount struct {
	Node    string  `json:"node"`
	What    string  `json:"what"` // receiver <- message
	PerRoom float64 `json:"per_room"`
}

// head returns the title of the table and the chart.
func (r *Result) head() string {
	return fmt.Sprintf("%s, rooms of %s (%s tokens of %s), 2 processes", r.Provider, report.Bytes(r.RoomBytes), report.Grouped(r.Tokens), r.Model)
}

func formatRate(v float64) string {
	if v >= 100 {
		return report.Grouped(uint64(v))
	}
	return report.Digits(v)
}

// WriteText prints the result as tables.
func (r *Result) WriteText(w io.Writer) {
	fmt.Fprintf(w, "%s; medians of %s\nremoting: round trip %.0f us\n\n", r.head(), report.Count(r.Rounds, "round"), r.RemotingRTTUS)
	limitHeader := []string{"REMOTING/S", "CPU US/ECHO", "FRACTION"}
	if r.LimitGBPerS > 0 {
		limitHeader = []string{"LIMIT", "FRACTION"}
	}
	t := report.Table{append([]string{"IN FLIGHT", "ROOMS/S", "P50 US", "P99 US", "P50/RTT", "CPU US/ROOM", "GB/S"}, limitHeader...)}
	for _, c := range r.InFlight {
		limit := []any{report.Grouped(uint64(c.RemotingPerS)), report.Digits(c.CPUUSPerReq), fmt.Sprintf("%.3f", c.RateFraction)}
		if r.LimitGBPerS > 0 {
			limit = []any{report.Digits(c.LimitGBPerS), fmt.Sprintf("%.2f", c.Fraction)}
		}
		t.Add(append([]any{
			c.InFlight, formatRate(c.RoomsPerS), report.Grouped(uint64(c.P50US)), report.Grouped(uint64(c.P99US)),
			fmt.Sprintf("%.1f", c.LatencyFactor), report.Grouped(uint64(c.CPUUSPerRoom)), report.Digits(c.GBPerS),
		}, limit...)...)
	}
	verified := report.Table{{"IN FLIGHT", "ROOMS/S", "P50 US", "P99 US", "P50/UNCHECKED", "CPU/UNCHECKED"}}
	for _, c := range r.InFlight {
		v := c.Verified
		verified.Add(c.InFlight, formatRate(v.RoomsPerS), report.Grouped(uint64(v.P50US)), report.Grouped(uint64(v.P99US)),
			fmt.Sprintf("%.2f", report.Ratio(v.P50US, c.P50US)), fmt.Sprintf("%.2f", report.Ratio(c.VerifiedCPUUSPerRoom, c.CPUUSPerRoom)))
	}
	fmt.Fprintf(w, "%s\nthe same rooms, verified:\n%s", t.Text(""), verified.Text(""))
	for _, c := range r.InFlight {
		if len(c.Messages) == 0 {
			continue
		}
		t, sum := report.Table{{"NODE", "MESSAGE", "PER ROOM"}}, 0.0
		for _, m := range c.Messages {
			sum += m.PerRoom
			if m.PerRoom >= 0.01 { // omit rarer messages: they maintain the link and are not part of a room
				t.Add(m.Node, m.What, fmt.Sprintf("%.2f", m.PerRoom))
			}
		}
		t.Add("both", "all", fmt.Sprintf("%.1f", sum))
		fmt.Fprintf(w, "\nmessages of a room, %d in flight:\n%s", c.InFlight, t.Text("  "))
	}
}

// Figure charts the rate and the latency against the number of rooms in flight.
func (r *Result) Figure() *plot.Figure {
	rate := plot.Panel{X: "rooms in flight, logarithmic", Y: "per second", XText: report.Grouped, Log: true, Series: []plot.Series{
		{Name: "rooms"}, {Name: "limit: small remoting requests", Dashed: true},
	}}
	latency := plot.Panel{X: rate.X, Y: "ms from Receive to completion", XText: report.Grouped, Log: true, Series: []plot.Series{
		{Name: "p50"}, {Name: "p99"}, {Name: "idle remoting round trip", Dashed: true},
	}}
	unit, limit := 1.0, func(x round) float64 { return x.RemotingPerS }
	if r.LimitGBPerS > 0 {
		rate.Y, rate.Log, rate.Series[1].Name = "GB/s", false, "limit: bench transport"
		unit, limit = float64(r.RoomBytes)/1e9, func(round) float64 { return r.LimitGBPerS }
	}
	for _, c := range r.InFlight {
		add := func(s *plot.Series, figure func(round) float64) {
			s.Add(uint64(c.InFlight), median(c.Rounds, figure), report.Each(c.Rounds, figure)...)
		}
		add(&rate.Series[0], func(x round) float64 { return x.RoomsPerS * unit })
		add(&rate.Series[1], limit)
		add(&latency.Series[0], func(x round) float64 { return x.P50US / 1000 })
		add(&latency.Series[1], func(x round) float64 { return x.P99US / 1000 })
		latency.Series[2].Add(uint64(c.InFlight), r.RemotingRTTUS/1000)
	}
	note := "medians of " + report.Count(r.Rounds, "round") + ", bars from minimum to maximum"
	return &plot.Figure{Title: r.head(), Note: note, Panels: []plot.Panel{rate, latency}}
}
