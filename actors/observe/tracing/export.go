package tracing

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.uber.org/zap"
)

// pipeline batches spans for an exporter, and keeps that exporter's failures away from the node.
type pipeline struct {
	provider *sdk.TracerProvider
	exporter sdk.SpanExporter
	borrowed bool // the exporter belongs to the host program
	log      *zap.Logger

	open   context.Context // ends when close stops waiting
	cancel context.CancelFunc

	failing  atomic.Bool // the latest export failed
	failedAt time.Time   // only ExportSpans uses it, and its calls do not overlap
}

func newPipeline(ctx context.Context, c Config, node string, log *zap.Logger) (*pipeline, error) {
	service, err := resource.New(ctx, resource.WithTelemetrySDK(),
		resource.WithAttributes(attribute.String("service.name", "kvferry"), attribute.String("service.instance.id", node)),
		resource.WithFromEnv())
	if err != nil { // service has all the other entries, and the engines go on too
		log.Warn("OTEL_RESOURCE_ATTRIBUTES has an entry that is not KEY=VALUE: leaving it out", zap.Error(err))
	}
	p := &pipeline{exporter: c.Exporter, borrowed: c.Exporter != nil, log: log}
	if !p.borrowed {
		if p.exporter, err = newOTLP(ctx, c.Endpoint); err != nil {
			return nil, fmt.Errorf("tracing: %w", err)
		}
	}
	p.open, p.cancel = context.WithCancel(context.Background())
	p.provider = sdk.NewTracerProvider(sdk.WithBatcher(p), sdk.WithResource(service), sdk.WithSampler(sdk.AlwaysSample())) // Tracer.Record does the sampling
	return p, nil
}

// newOTLP returns an exporter that connects on first use. It does not retry: retries would hide a dead
// collector for a minute, while the queue overflows anyway.
func newOTLP(ctx context.Context, endpoint string) (sdk.SpanExporter, error) {
	u, err := parseEndpoint(endpoint)
	if err != nil {
		return nil, err
	}
	switch protocol := cmp.Or(os.Getenv("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"), os.Getenv("OTEL_EXPORTER_OTLP_PROTOCOL")); protocol {
	case "", "http/protobuf", "http/json":
		return otlptracehttp.New(ctx, otlptracehttp.WithEndpointURL(u.String()), otlptracehttp.WithRetry(otlptracehttp.RetryConfig{}))
	case "grpc":
		return otlptracegrpc.New(ctx, otlptracegrpc.WithEndpointURL(u.String()), otlptracegrpc.WithRetry(otlptracegrpc.RetryConfig{}))
	default:
		return nil, fmt.Errorf("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL or OTEL_EXPORTER_OTLP_PROTOCOL: got %q, want http/protobuf, http/json or grpc", protocol)
	}
}

// ExportSpans logs each outage once. It returns no error, because the SDK would print every one to stderr.
func (p *pipeline) ExportSpans(ctx context.Context, spans []sdk.ReadOnlySpan) error {
	if p.open.Err() != nil {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.open, cancel)()
	err := p.exporter.ExportSpans(ctx, spans)
	if wasFailing := p.failing.Swap(err != nil); err != nil {
		if !wasFailing && time.Since(p.failedAt) > outageGap {
			p.log.Warn("cannot export traces: dropping spans until the collector accepts them", zap.Error(err))
		}
		p.failedAt = time.Now()
	}
	return nil
}

// Shutdown closes the exporter unless it is borrowed.
func (p *pipeline) Shutdown(ctx context.Context) error {
	if p.borrowed {
		return nil
	}
	return p.exporter.Shutdown(ctx)
}

func (p *pipeline) close() {
	defer p.cancel()
	if p.failing.Load() {
		p.cancel()
	}
	defer time.AfterFunc(closeWait, p.cancel).Stop()
	ctx, cancel := context.WithTimeout(context.Background(), 2*closeWait) // for an exporter that ignores its context
	defer cancel()
	_ = p.provider.Shutdown(ctx) // lost spans are not a failure of the node
}
