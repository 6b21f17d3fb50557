package roombench

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"math"
	"strings"
	"testing"
)

func TestRoomsTextHasARowForEachCase(t *testing.T) {
	r := &Result{Provider: "tcp", Model: "bench", Tokens: 16, RoomBytes: 16 << 10, Rounds: 3, RemotingRTTUS: 70, InFlight: []*caseResult{
		{InFlight: 64, timing: timing{19876, 1234, 5678}, LatencyFactor: 17.6, CPUUSPerRoom: 90, RemotingPerS: 80000, RateFraction: 0.248,
			Messages: []messageCount{{"decode", "engine <- FreePages", 1}}},
	}}
	var out bytes.Buffer
	r.WriteText(&out)
	for _, want := range []string{"16 KiB", "round trip 70 us", "19,876", "1,234", "5,678", "80,000", "0.248", "engine <- FreePages"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is missing in\n%s", want, out.String())
		}
	}
}

func TestRoomsChartHasRatesAndLatencies(t *testing.T) {
	r := &Result{Provider: "tcp", Model: "bench", Tokens: 16, RoomBytes: 16 << 10, Rounds: 2, RemotingRTTUS: 70, InFlight: []*caseResult{
		{InFlight: 64, Rounds: []round{{timing: timing{8000, 8000, 9000}, RemotingPerS: 60000}, {timing: timing{10000, 6000, 9000}, RemotingPerS: 60000}}},
		{InFlight: 1, Rounds: []round{{timing: timing{2000, 450, 900}, RemotingPerS: 14000}}},
	}}
	p := r.Figure()
	rate, times := p.Panels[0].Series, p.Panels[1].Series
	if got, want := fmt.Sprint(rate[0].Points), "[{1 2000 2000 2000} {64 9000 8000 10000}]"; got != want {
		t.Errorf("rooms are %s, want %s", got, want)
	}
	if got, want := fmt.Sprint(times[0].Points), "[{1 0.45 0.45 0.45} {64 7 6 8}]"; got != want {
		t.Errorf("p50 is %s, want %s", got, want)
	}
	if rate[1].Points[1].Y != 60000 || times[2].Points[0].Y != 0.07 {
		t.Errorf("%+v", p)
	}
	r.LimitGBPerS, r.InFlight[0].LimitGBPerS = 5, 5
	if rate = r.Figure().Panels[0].Series; rate[1].Points[1].Y != 5 || math.Abs(rate[0].Points[1].Y-9000*16384/1e9) > 1e-12 {
		t.Errorf("%+v", rate)
	}
	if err := xml.Unmarshal(p.SVG(), new(struct{})); err != nil {
		t.Error(err)
	}
}
