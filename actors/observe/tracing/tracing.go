// Package tracing turns the reports of ended rooms into OpenTelemetry spans. It creates them afterwards
// from the recorded times, so no room waits for it. It uses none of OpenTelemetry's global state.
package tracing

import (
	"cmp"
	"context"
	"os"
	"strconv"
	"strings"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"
	"go.uber.org/zap"

	"kvferry/actors/observe"
	"kvferry/engine"
)

// Tracer creates the spans of one node. The methods of a nil Tracer do nothing.
type Tracer struct {
	sampler
	node     string
	spans    trace.Tracer
	pipeline *pipeline // nil with Config.Provider
}

// Start returns a Tracer for a checked Config, or nil if tracing is off. It does not contact the collector.
func Start(ctx context.Context, c Config, cluster, node string, log *zap.Logger) (_ *Tracer, err error) {
	t := &Tracer{sampler: sampler{cluster, cmp.Or(c.Ratio, DefaultRatio)}, node: node}
	if c.Provider == nil {
		if c.Endpoint == "" && c.Exporter == nil || strings.EqualFold(os.Getenv("OTEL_SDK_DISABLED"), "true") {
			return nil, nil
		}
		if t.pipeline, err = newPipeline(ctx, c, node, log); err != nil {
			return nil, err
		}
		c.Provider = t.pipeline.provider
	}
	t.spans = c.Provider.Tracer("kvferry")
	return t, nil
}

// Close exports the remaining spans if the collector takes them within closeWait.
func (t *Tracer) Close() {
	if t != nil && t.pipeline != nil {
		t.pipeline.close()
	}
}

// Record is an observe.Sink. One rank stands for its side. Other ranks add a span only for a
// failure that began with them.
func (t *Tracer) Record(batch []*engine.Report) {
	if t == nil {
		return
	}
	for _, r := range batch {
		if cause := r.Outcome.GetCause(); !r.Representative() && (cause == nil || cause.GetOrigin() != r.Engine.String()) {
			continue
		}
		if parent, links := t.parentOf(r); parent.IsSampled() {
			t.emit(trace.ContextWithRemoteSpanContext(context.Background(), parent), r, links)
		}
	}
}

// emit creates the span of one side, and children that cover it without gap or overlap.
func (t *Tracer) emit(ctx context.Context, r *engine.Report, links []trace.Link) {
	name, kind := "kvferry.receive", trace.SpanKindConsumer
	if r.Prefill {
		name, kind = "kvferry.send", trace.SpanKindProducer
	}
	at := r.Called
	ctx, side := t.spans.Start(ctx, name,
		trace.WithTimestamp(at), trace.WithSpanKind(kind), trace.WithLinks(links...), trace.WithAttributes(t.attributes(r)...))
	took, last := r.Split(r.Ended)
	for _, s := range r.Through(last) {
		_, stage := t.spans.Start(ctx, "kvferry."+s.String(), trace.WithTimestamp(at))
		if s == last && !r.Outcome.GetComplete() {
			stage.SetStatus(codes.Error, r.Outcome.GetCause().GetText())
			side.SetStatus(codes.Error, r.Outcome.GetCause().GetText())
		}
		at = at.Add(took[s])
		stage.End(trace.WithTimestamp(at))
	}
	side.End(trace.WithTimestamp(at))
}

func (t *Tracer) attributes(r *engine.Report) []attribute.KeyValue {
	all := []attribute.KeyValue{
		attribute.String("kvferry.room", strconv.FormatUint(r.Room.Room, 10)), // OTLP has no unsigned integers
		attribute.Int64("kvferry.attempt", int64(r.Room.Attempt)),
		attribute.String("kvferry.request_id", r.RequestID),
		attribute.String("kvferry.node", t.node),
		attribute.String("kvferry."+observe.Role(r.Prefill), r.Engine.Instance),
		attribute.String("kvferry."+observe.Role(!r.Prefill), strings.ToValidUTF8(r.Peer, "?")), // invalid text would fail the whole batch
		attribute.String("kvferry.rank", r.Engine.ShortRank()),
		attribute.Int64("kvferry.tokens", int64(r.Tokens)),
		attribute.Int64("kvferry.rank_bytes", int64(r.Bytes)),
	}
	if cause := r.Outcome.GetCause(); !r.Outcome.GetComplete() {
		all = append(all,
			attribute.String("error.type", cause.GetKind().Name()),
			attribute.String("kvferry.class", r.Class()),
			attribute.String("kvferry.origin", cause.GetOrigin()))
	}
	return all
}
