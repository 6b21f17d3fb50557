package tracing_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// traced runs f on two instances with the given TP sizes and one replicated head. It checks that stages
// cover each side exactly, and returns the spans of the sides.
func traced(t *testing.T, tp [2]int, ratio float64, f func(*harness.Instances)) (sides tracetest.SpanStubs) {
	exporter := tracetest.NewInMemoryExporter()
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		w.Config = func(host string, c *node.Config) {
			if c.Tracing.Ratio = ratio; host == "10.0.0.1" {
				c.Tracing.Exporter = exporter
			} else {
				c.Tracing.Provider = sdk.NewTracerProvider(sdk.WithSyncer(exporter))
			}
		}
		layout := func(tp int) *kv.Instance { return harness.Layout(t, harness.ModelOf(2, 1, 16), tp, 1, 16, kv.NHD, 64) }
		p := w.AttachInstance("p", layout(tp[0]), true, w.Start("a", "10.0.0.1"))
		d := w.AttachInstance("d", layout(tp[1]), false, w.Start("b", "10.0.0.2"))
		time.Sleep(10 * time.Second)
		f(&harness.Instances{Cluster: w, Prefill: p, Decode: d})
	})
	all := exporter.GetSpans()
	for _, side := range all {
		if side.SpanKind == trace.SpanKindInternal {
			continue
		}
		last := tracetest.SpanStub{EndTime: side.StartTime}
		for _, stage := range all {
			if stage.Parent.SpanID() == side.SpanContext.SpanID() {
				if !stage.StartTime.Equal(last.EndTime) {
					t.Errorf("%s starts at %v, want %v", stage.Name, stage.StartTime, last.EndTime)
				}
				last = stage
			}
		}
		if last.Name == "" || !last.EndTime.Equal(side.EndTime) || last.Status != side.Status {
			t.Errorf("the last stage %q ends at %v with %v, want %v with %v", last.Name, last.EndTime, last.Status, side.EndTime, side.Status)
		}
		sides = append(sides, side)
	}
	return sides
}

// carry moves room 1. Each side opens it after its delay, under its span; the chunk comes after 3 s.
func carry(o *harness.Instances, spans [2]trace.SpanContext, delays [2]time.Duration) {
	t := o.Cluster.T
	for rank := range o.Prefill {
		time.AfterFunc(delays[0], func() {
			s, err := o.Prefill[rank].Prefill.Open(trace.ContextWithSpanContext(t.Context(), spans[0]), node.SendRequest{Room: 1, Tokens: 32})
			if err != nil {
				t.Error(err)
				return
			}
			time.Sleep(3*time.Second - delays[0])
			s.Chunk(32)
			_, _ = s.Wait(t.Context())
			s.Free()
		})
	}
	for rank := range o.Decode {
		time.AfterFunc(delays[1], func() {
			r, err := o.Decode[rank].Decode.Receive(trace.ContextWithSpanContext(t.Context(), spans[1]), node.ReceiveRequest{Room: 1, Prefill: "p", Length: 32})
			if err != nil {
				t.Error(err)
				return
			}
			_, _ = r.Wait(t.Context())
			r.Free()
		})
	}
	time.Sleep(5 * time.Second)
}

func TestBothSidesJoinOneTrace(t *testing.T) {
	for _, tp := range [][2]int{{1, 1}, {4, 1}, {2, 4}} {
		joinOneTrace(t, tp)
	}
}

func joinOneTrace(t *testing.T, tp [2]int) {
	type sides = [2]trace.SpanContext // prefill, decode
	span := func(traceID, spanID byte, flags trace.TraceFlags) trace.SpanContext {
		return trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{traceID}, SpanID: trace.SpanID{spanID}, TraceFlags: flags, Remote: true})
	}
	a, sibling, b, unsampled, none := span(1, 1, 1), span(1, 2, 1), span(2, 3, 1), span(3, 4, 0), trace.SpanContext{}
	for name, c := range map[string]struct {
		given, parents sides
		spans, links   int
	}{
		"one trace":           {sides{a, sibling}, sides{a, sibling}, 2, 0},
		"only prefill":        {sides{a, none}, sides{a, a}, 2, 0},
		"only decode":         {sides{none, b}, sides{b, b}, 2, 0},
		"two traces":          {sides{a, b}, sides{a, a}, 2, 1},
		"only decode samples": {sides{unsampled, b}, sides{b, b}, 2, 1},
		"prefill declines":    {given: sides{unsampled, none}},
		"decode declines":     {given: sides{none, unsampled}},
	} {
		for _, delays := range [][2]time.Duration{{0, time.Second}, {time.Second, 0}} {
			t.Run(fmt.Sprint(name, tp, delays), func(t *testing.T) {
				// The sampled flag of an engine's span must override the ratio, so choose a ratio that contradicts the flag.
				ratio := 1.0
				if c.spans > 0 {
					ratio = -1
				}
				got, links := traced(t, tp, ratio, func(o *harness.Instances) { carry(o, c.given, delays) }), 0
				for _, s := range got {
					side := slices.Index([]string{"kvferry.send", "kvferry.receive"}, s.Name)
					if links += len(s.Links); !s.Parent.Equal(c.parents[side]) || s.Status.Code != codes.Unset {
						t.Errorf("%s: got parent %v and %v, want %v", s.Name, s.Parent.SpanID(), s.Status, c.parents[side].SpanID())
					}
					if took, want := s.EndTime.Sub(s.StartTime), 3*time.Second-delays[side]; took.Round(100*time.Millisecond) != want {
						t.Errorf("%s took %v, want %v", s.Name, took, want)
					}
				}
				if len(got) != c.spans || links != c.links {
					t.Errorf("got %d sides and %d links, want %d and %d", len(got), links, c.spans, c.links)
				}
			})
		}
	}
}

func TestWithoutATraceparentBothSidesSampleAlike(t *testing.T) {
	traces := map[trace.TraceID]int{}
	for _, s := range traced(t, [2]int{2, 2}, 0.25, func(o *harness.Instances) {
		for room := range uint64(200) {
			o.Completes(harness.Ask{Room: 1 + room, Length: 16})
		}
	}) {
		traces[s.SpanContext.TraceID()]++
	}
	if len(traces) < 35 || len(traces) > 65 {
		t.Errorf("got %d traces, want about 50", len(traces))
	}
	for id, sides := range traces {
		if sides != 2 {
			t.Errorf("trace %v has %d sides, want 2", id, sides)
		}
	}
}

func TestAFailureOfAnyRankHasItsCause(t *testing.T) {
	for rank := range 2 {
		got := traced(t, [2]int{2, 2}, 1, func(o *harness.Instances) {
			s, err := o.Prefill[rank].Prefill.Open(context.Background(), node.SendRequest{Room: 1, Tokens: 32, RequestID: "chat\n\xff1"})
			if err != nil {
				o.Cluster.T.Fatal(err)
			}
			s.Abort("the client left")
			s.Free()
		})
		if len(got) != 1 || got[0].Status.Code != codes.Error || !strings.Contains(got[0].Status.Description, "the client left") {
			t.Fatalf("rank %d: got %+v, want one failed span with the reason", rank, got)
		}
		for key, value := range map[string]string{"error.type": "aborted", "kvferry.class": "caller", "kvferry.request_id": "chat??1"} {
			if !slices.Contains(got[0].Attributes, attribute.String(key, value)) {
				t.Errorf("rank %d: the span lacks %s=%s", rank, key, value)
			}
		}
	}
}
