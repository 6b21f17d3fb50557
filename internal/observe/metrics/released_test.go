package metrics_test

import (
	"testing"

	"kvferry/tests/released"
)

func TestReleasedMetricsStay(t *testing.T) {
	now := released.Metrics(string(decodeScrape(t)), "decode", "engine", "le", "name", "prefill", "provider", "rank")
	released.Check(t, "metrics.txt", now, nil)
}
