package tracing

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
)

const (
	// DefaultRatio keeps the average cost of tracing near 1 us per room: a traced room has 12 spans.
	DefaultRatio = 0.01

	// closeWait is how long Close waits for a collector to take the last spans, unless the previous
	// export failed. A collector in the same data centre needs a few milliseconds.
	closeWait = 250 * time.Millisecond

	// outageGap separates two outages. A failed export is logged only if no export has failed for this long.
	outageGap = time.Minute
)

// Config selects where spans go. Set at most one of Endpoint, Exporter and Provider. With none of them,
// tracing is off.
type Config struct {
	// Endpoint is the URL of an OTLP collector, such as http://localhost:4318. The default path is
	// /v1/traces. The standard OTEL_EXPORTER_OTLP_* variables set the protocol, headers and certificates.
	Endpoint string

	// Ratio is the share of rooms to trace among those for which no engine gave a traceparent. It must
	// be the same on all nodes. 0 means 0.01, and a negative value means none.
	Ratio float64

	// Exporter receives the spans in batches. The caller shuts it down after closing the node.
	Exporter sdk.SpanExporter

	// Provider creates the spans. Its sampler sees only rooms that are already selected, by Ratio or by
	// the sampled flag of an engine's traceparent. The caller shuts the provider down after closing the node.
	Provider trace.TracerProvider
}

// Check returns an error if the Config is invalid.
func (c Config) Check() error {
	if !(c.Ratio <= 1) { // also rejects NaN
		return fmt.Errorf("tracing: ratio: got %v, want at most 1", c.Ratio)
	}
	if c.Exporter != nil && c.Provider != nil || c.Endpoint != "" && (c.Exporter != nil || c.Provider != nil) {
		return errors.New("tracing: got several of Endpoint, Exporter and Provider, want at most one")
	}
	if c.Endpoint == "" {
		return nil
	}
	_, err := parseEndpoint(c.Endpoint)
	return err
}

func parseEndpoint(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	switch {
	case strings.Contains(text, "@"): // u.User is not enough: url.Parse misses credentials that contain a slash
		return nil, errors.New("tracing: endpoint: got a URL with credentials, want them in OTEL_EXPORTER_OTLP_HEADERS; write any other @ as %40")
	case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "":
		public, _, _ := strings.Cut(text, "?") // the query may hold a key
		return nil, fmt.Errorf("tracing: endpoint: got %q, want a URL such as http://localhost:4318", public)
	case u.Path == "" || u.Path == "/":
		u.Path = "/v1/traces"
	}
	return u, nil
}
