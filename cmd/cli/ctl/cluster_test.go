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
		"far card: a:1 of d carried 1 GiB of GPU 0000:19:00.0", "the link is idle",
		"no card of p shares a PCIe switch with GPU 0001:00:00.0: if the host hides", "VLLM_GPU_NIC_PCIE_MAPPING",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
}
