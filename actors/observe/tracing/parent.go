package tracing

import (
	"context"
	"crypto/sha256"
	"encoding/binary"

	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"kvferry/engine"
)

// Traceparent returns the span of ctx in the W3C Trace Context format, or "" if there is none.
func Traceparent(ctx context.Context) string {
	if !trace.SpanContextFromContext(ctx).IsValid() {
		return ""
	}
	headers := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(ctx, headers)
	return headers["traceparent"]
}

// parse returns an invalid SpanContext for a malformed traceparent.
func parse(traceparent string) trace.SpanContext {
	if traceparent == "" {
		return trace.SpanContext{}
	}
	ctx := propagation.TraceContext{}.Extract(context.Background(), propagation.MapCarrier{"traceparent": traceparent})
	return trace.SpanContextFromContext(ctx)
}

// sampler places rooms in traces. Both sides of a room reach the same trace and the same decision.
type sampler struct {
	cluster string
	ratio   float64
}

// parentOf returns the parent of a side's span; the room is traced if the parent is sampled. If the two
// engines are in different traces, both sides use the sampled trace, or prefill's if both are sampled. The
// side that changes traces gets a link to its own engine's span.
func (s sampler) parentOf(r *engine.Report) (parent trace.SpanContext, links []trace.Link) {
	own, peer := parse(r.Traceparent), parse(r.PeerTraceparent)
	switch {
	case !own.IsValid() && !peer.IsValid():
		return s.derive(r.Room.Room), nil
	case !own.IsValid():
		return peer, nil
	case !peer.IsSampled(), own.IsSampled() && (r.Prefill || own.TraceID() == peer.TraceID()):
		return own, nil
	}
	return peer, []trace.Link{{SpanContext: own}}
}

// derive returns a trace ID without a span ID, which makes each side a root of that trace. The ID depends
// only on the cluster's name and the room's number, so both sides get the same ID even if they never meet.
// All attempts of a room share the ID.
func (s sampler) derive(room uint64) trace.SpanContext {
	key := append(make([]byte, 0, 128), s.cluster...) // stays on the stack
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(key, room))
	sampled := float64(binary.BigEndian.Uint32(sum[8:])) < s.ratio*(1<<32) // the bits that TraceIDRatioBased uses
	return trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID(sum[:16]), TraceFlags: trace.TraceFlags(0).WithSampled(sampled)})
}
