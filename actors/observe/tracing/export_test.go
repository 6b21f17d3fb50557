package tracing

import (
	"context"
	"encoding/pem"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	otlp "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"go.uber.org/goleak"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"kvferry/engine"
	"kvferry/messages"
)

func start(t testing.TB, c Config, log *zap.Logger) *Tracer {
	t.Helper()
	tracer, err := Start(t.Context(), c, "cluster", "n", log)
	if err != nil {
		t.Fatal(err)
	}
	return tracer
}

// oneRoom returns a report that makes six spans.
func oneRoom() []*engine.Report {
	return []*engine.Report{{Times: engine.Times{Called: time.Now(), Ended: time.Now()}, Peer: "\xff", Outcome: &messages.Outcome{Complete: true}}}
}

// receiver serves OTLP over gRPC and HTTP. It counts the spans that come with the header "tenant: blue".
type receiver struct {
	otlp.UnimplementedTraceServiceServer
	spans atomic.Int64
}

func (r *receiver) Export(ctx context.Context, q *otlp.ExportTraceServiceRequest) (*otlp.ExportTraceServiceResponse, error) {
	if tenant := metadata.ValueFromIncomingContext(ctx, "tenant"); len(tenant) == 1 && tenant[0] == "blue" {
		r.spans.Add(int64(len(q.ResourceSpans[0].ScopeSpans[0].Spans)))
	}
	return &otlp.ExportTraceServiceResponse{}, nil
}

func (r *receiver) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	var m otlp.ExportTraceServiceRequest
	if body, _ := io.ReadAll(q.Body); q.URL.Path != "/v1/traces" || proto.Unmarshal(body, &m) != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	_, _ = r.Export(metadata.NewIncomingContext(q.Context(), metadata.Pairs("tenant", q.Header.Get("tenant"))), &m)
}

func TestSpansReachAnOTLPReceiver(t *testing.T) {
	for _, name := range []string{"http/protobuf", "http/protobuf with TLS", "grpc", "grpc with TLS"} {
		t.Run(name, func(t *testing.T) {
			protocol, secure := strings.CutSuffix(name, " with TLS")
			t.Setenv("OTEL_EXPORTER_OTLP_PROTOCOL", protocol)
			t.Setenv("OTEL_EXPORTER_OTLP_HEADERS", "tenant=blue")
			var r receiver
			server := httptest.NewUnstartedServer(&r)
			defer server.Close()
			if protocol == "grpc" {
				g := grpc.NewServer()
				otlp.RegisterTraceServiceServer(g, &r)
				server.Config.Handler, server.Config.Protocols, server.EnableHTTP2 = g, &http.Protocols{}, true
				server.Config.Protocols.SetHTTP2(true)
				server.Config.Protocols.SetUnencryptedHTTP2(true)
			}
			if secure {
				server.StartTLS()
				path := filepath.Join(t.TempDir(), "ca.pem")
				if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600); err != nil {
					t.Fatal(err)
				}
				t.Setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", path)
			} else {
				server.Start()
			}
			tracer := start(t, Config{Endpoint: server.URL, Ratio: 1}, zaptest.NewLogger(t))
			defer tracer.Close()
			tracer.Record(oneRoom())
			if err := tracer.pipeline.provider.ForceFlush(t.Context()); err != nil || r.spans.Load() != 7 {
				t.Errorf("got %d spans and error %v, want 7", r.spans.Load(), err)
			}
		})
	}
}

func TestAnUnresponsiveCollectorIsLoggedOnce(t *testing.T) {
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	t.Setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "20")
	for _, protocol := range []string{"http/protobuf", "grpc"} {
		t.Setenv("OTEL_EXPORTER_OTLP_PROTOCOL", protocol)
		core, lines := observer.New(zap.DebugLevel)
		tracer := start(t, Config{Endpoint: "http://" + l.Addr().String(), Ratio: 1}, zap.New(core))
		for range 3 {
			tracer.Record(oneRoom())
			if err := tracer.pipeline.provider.ForceFlush(t.Context()); err != nil {
				t.Errorf("%s: the SDK got an error that it would print: %v", protocol, err)
			}
		}
		if tracer.Close(); lines.Len() != 1 {
			t.Errorf("%s: got %v, want one line", protocol, lines.All())
		}
	}
}

type hanging struct{ sdk.SpanExporter }

func (hanging) ExportSpans(ctx context.Context, _ []sdk.ReadOnlySpan) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestAHangingCollectorBlocksNeitherRecordNorClose(t *testing.T) {
	for outage, want := range map[time.Duration]time.Duration{0: closeWait, time.Minute: 0} {
		synctest.Test(t, func(t *testing.T) {
			tracer, began := start(t, Config{Exporter: hanging{}, Ratio: 1}, zap.NewNop()), time.Now()
			for range 1000 { // more than the queue holds
				tracer.Record(oneRoom())
			}
			time.Sleep(outage)
			if tracer.Close(); time.Since(began)-outage != want {
				t.Errorf("after an outage of %v: waited %v, want %v", outage, time.Since(began)-outage, want)
			}
		})
	}
}

func TestTracingIsOffByDefault(t *testing.T) {
	if start(t, Config{Ratio: 1}, zap.NewNop()) != nil {
		t.Error("got a tracer without a destination")
	}
}

func TestBadSettingsAreNamed(t *testing.T) {
	for want, c := range map[string]Config{
		"ratio: got 2": {Ratio: 2}, "ratio: got NaN": {Ratio: math.NaN()}, "credentials": {Endpoint: "http://a:b@localhost"},
		"with credentials": {Endpoint: "http://a:%b@localhost"}, "URL with credentials": {Endpoint: "a:b@localhost:4318"},
		`endpoint: got "localhost:4318"`: {Endpoint: "localhost:4318"}, "at most one": {Endpoint: "http://localhost", Exporter: hanging{}},
	} {
		if err := c.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestAMalformedTraceparentCountsAsNone(t *testing.T) {
	s := sampler{"cluster", 1}
	for _, text := range []string{"x", "00-" + strings.Repeat("0", 32) + "-00f067aa0ba902b7-01", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f0"} {
		if got, _ := s.parentOf(&engine.Report{Label: engine.Label{Traceparent: text}, PeerTraceparent: text}); !got.Equal(s.derive(0)) {
			t.Errorf("%q: got trace %v, want the derived one", text, got.TraceID())
		}
	}
}

// BenchmarkRecord measures one report, including its export over HTTP. Run it with -cpu 1.
func BenchmarkRecord(b *testing.B) {
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) { _, _ = io.Copy(io.Discard, q.Body) }))
	defer server.Close()
	for name, c := range map[string]struct {
		ratio       float64
		traceparent string
	}{"none": {ratio: -1}, "default": {}, "all": {ratio: 1}, "declined": {traceparent: "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00"}} {
		b.Run(name, func(b *testing.B) {
			tracer, batch := start(b, Config{Endpoint: server.URL, Ratio: c.ratio}, zap.NewNop()), oneRoom()
			defer tracer.Close()
			batch[0].Traceparent, batch[0].PeerTraceparent = c.traceparent, c.traceparent
			flushEvery := uint64(200 / max(c.ratio, DefaultRatio)) // before the queue drops spans
			for b.Loop() {
				tracer.Record(batch)
				if batch[0].Room.Room++; batch[0].Room.Room%flushEvery == 0 {
					_ = tracer.pipeline.provider.ForceFlush(b.Context())
				}
			}
		})
	}
}

func TestMalformedAttributesGetAWarningAndTheOthersStay(t *testing.T) {
	for _, attributes := range []string{",team=blue", "team=blue,", "team=blue,word", "team=blue,,x=y"} {
		t.Setenv("OTEL_RESOURCE_ATTRIBUTES", attributes)
		core, logged := observer.New(zap.WarnLevel)
		spans := tracetest.NewInMemoryExporter()
		tracer := start(t, Config{Exporter: spans, Ratio: 1}, zap.New(core))
		tracer.Record(oneRoom())
		tracer.Close()
		if got := logged.FilterMessageSnippet("OTEL_RESOURCE_ATTRIBUTES").Len(); got != 1 {
			t.Errorf("%q: got %d warnings, want 1", attributes, got)
		}
		if got := spans.GetSpans(); len(got) == 0 || !strings.Contains(got[0].Resource.String(), "team=blue") {
			t.Errorf("%q: got the spans %v, want some with the good attribute", attributes, got)
		}
	}
}
