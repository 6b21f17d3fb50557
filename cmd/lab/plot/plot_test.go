package plot

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"testing"

	"kvferry/internal/report"
)

func TestPlot(t *testing.T) {
	for _, p := range []Figure{
		{Title: "a <b> & c", Note: "<&>", Panels: []Panel{
			{X: "bytes", Y: "GB/s", XText: report.Bytes, Series: []Series{
				{Name: "one & only", Points: []Point{{X: 512, Y: 1.5, Low: 1, High: 2}, {X: 64 << 10, Y: 23.7}, {X: 1 << 20, Y: 0.01}}},
				{Name: "<limit>", Dashed: true, Points: []Point{{X: 512, Y: 3}}},
			}},
			{X: "rooms", Y: "ms", XText: report.Grouped, Log: true, Series: []Series{{Name: "p50", Points: []Point{{X: 1, Y: 0.3}, {X: 1024, Y: 70}, {X: 8, Y: 0}}}}},
		}},
		{Title: "nothing moved", Panels: []Panel{
			{XText: report.Bytes, Series: []Series{{Name: "x", Points: []Point{{X: 4096}}}}},
			{XText: report.Bytes, Log: true, Series: []Series{{Name: "x", Points: []Point{{X: 4096}}}}},
		}},
	} {
		svg := string(p.SVG())
		isXML(t, svg)
		for _, bad := range []string{"NaN", "Inf"} {
			if strings.Contains(svg, bad) {
				t.Errorf("%s in the picture:\n%s", bad, svg)
			}
		}
	}
}

func TestScalesCoverTheDataRange(t *testing.T) {
	for _, tc := range []struct {
		Log       bool
		Low, High float64
		ticks     string
	}{
		{Low: 0, High: 0, ticks: "[0 1]"},
		{Low: 1, High: 23.7, ticks: "[0 5 10 15 20 25]"},
		{Low: 1, High: 80_000, ticks: "[0 20000 40000 60000 80000]"},
		{Low: 0, High: 0.3, ticks: "[0 0.1 0.2 0.3]"},
		{Log: true, Low: 0.3, High: 70, ticks: "[0.2 0.5 1 2 5 10 20 50 100]"},
		{Log: true, Low: 0.03, High: 700, ticks: "[0.1 1 10 100 1000]"},
		{Log: true, Low: 5, High: 5, ticks: "[5 10]"},
		{Log: true, Low: 0, High: 0, ticks: "[1 2 5 10]"},
	} {
		s := linear(tc.High)
		if tc.Log {
			s = logarithmic(tc.Low, tc.High)
		}
		var ticks []string
		for _, v := range s.ticks {
			ticks = append(ticks, strconv.FormatFloat(v, 'g', 6, 64))
		}
		if got := fmt.Sprint(ticks); got != tc.ticks {
			t.Errorf("%+v: ticks are %s", tc, got)
		}
		for _, v := range []float64{tc.Low, tc.High} {
			if at := s.of(v); at < 0 || at > 1 {
				t.Errorf("%+v: %v stands at %v", tc, v, at)
			}
		}
	}
}

// isXML checks that text is a well-formed SVG with at least one line.
func isXML(t *testing.T, text string) {
	t.Helper()
	names := map[string]int{}
	d := xml.NewDecoder(strings.NewReader(text))
	for {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatalf("%v in\n%s", err, text)
		}
		if s, ok := token.(xml.StartElement); ok {
			names[s.Name.Local]++
		}
	}
	if names["svg"] != 1 || names["polyline"] == 0 {
		t.Errorf("elements are %v", names)
	}
}
