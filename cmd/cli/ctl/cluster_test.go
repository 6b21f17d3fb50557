package ctl

import (
	"strings"
	"testing"

	"kvferry/actors/observe/status"
)

func TestAPairSaysOnceWhyItIsNotDirect(t *testing.T) {
	p := status.Pair{Paths: []status.Path{
		{Provider: "shm", Path: "ring", Why: "the driver refused"}, {Provider: "verbs", Path: "direct"}, {Provider: "tcp", Path: "ring", Why: "the driver refused"},
	}}
	if got, want := pairDetail(p), "not direct: the driver refused"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPairsShowRailsOnlyWithRDMA(t *testing.T) {
	draw := func(rails *status.Rails) string {
		var out strings.Builder
		s := newScreen(&out)
		drawPairs(s, status.Cluster{Pairs: []status.Pair{{Links: []status.Link{{State: "idle", Rails: rails}}}}})
		if err := s.flush(&out); err != nil {
			t.Fatal(err)
		}
		return strings.Join(strings.Fields(out.String()), " ")
	}
	if got := draw(nil); strings.Contains(got, "RAILS") {
		t.Errorf("got %s", got)
	}
	got := draw(&status.Rails{
		Local:  status.Ports{Node: "p", Working: []string{"a:1", "b:1"}, Trying: []string{"c:1"}, Switchless: []string{"0001:00:00.0"}},
		Remote: status.Ports{Node: "d", Working: []string{"a:1"}, Failed: []status.FailedPort{{Port: "b:1", Why: "it is down"}}},
		Far:    []status.FarPort{{Node: "d", Port: "a:1", GPU: "0000:19:00.0", Bytes: 1 << 30}},
	})
	for _, want := range []string{
		"PATH RAILS IN-FLIGHT", " 1/2 ", "still trying c:1 of p", "b:1 of d does not reach p: it is down",
		"far NIC: a:1 of d carried 1 GiB of GPU 0000:19:00.0", "the link is idle",
		"no NIC of p shares a PCIe switch with GPU 0001:00:00.0: if the host hides", "VLLM_GPU_NIC_PCIE_MAPPING",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
}

func TestPairsShowASmallThroughput(t *testing.T) {
	for perSecond, want := range map[float64]string{0: "0.000", 200: "0.000000200", 157e3: "0.000157", 1.4e6: "0.00140", 0.25e9: "0.250", 48.5e9: "48.500"} {
		s := &screen{width: 200}
		drawPairs(s, status.Cluster{Pairs: []status.Pair{{Traffic: status.Traffic{BytesPerSecond: perSecond}}}})
		if got := strings.Join(s.lines, " "); !strings.Contains(got, " "+want+" ") {
			t.Errorf("%g B/s: got %q, want %s", perSecond, got, want)
		}
	}
}
