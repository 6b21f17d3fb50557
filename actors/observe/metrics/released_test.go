package metrics_test

import (
	"testing"

	"kvferry/tests/released"
)

func TestReleasedMetricsStay(t *testing.T) {
	now := released.Metrics(string(decodeScrape(t)), "commit", "decode", "engine", "engine_protocol", "le", "name", "port", "prefill", "protocols",
		"provider", "rank", "rdma", "release")
	released.Check(t, "metrics.txt", now, nil)
}
