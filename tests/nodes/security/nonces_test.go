package security

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kvferry/messages"
	"kvferry/node"
)

// shown collects all that nodes log and answer.
type shown struct {
	mu   sync.Mutex
	text strings.Builder
}

func (s *shown) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.Write(b)
}

func (s *shown) linesWith(part string) (lines []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for line := range strings.Lines(s.text.String()) {
		if strings.Contains(line, part) {
			lines = append(lines, line)
		}
	}
	return lines
}

// addAnswers gets every path of a node, with the token.
func (s *shown) addAnswers(f *fixture, m member) {
	for _, path := range []string{"/v1/node", "/v1/cluster", "/v1/rooms", "/v1/pages", "/v1/events", "/v1/routes", "/metrics", "/readyz"} {
		r, err := http.NewRequestWithContext(f.ctx, http.MethodGet, "http://"+m.HTTPAddress()+path, nil)
		f.check(err)
		r.Header.Set("Authorization", "Bearer token")
		response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
		f.check(err)
		body, err := io.ReadAll(response.Body)
		response.Body.Close()
		f.check(err)
		fmt.Fprintf(s, "%s: %s\n", path, body)
	}
}

// A link comes up, goes idle, wakes, and loses its peer.
func TestNoLogOrAnswerShowsTheNoncesOfALink(t *testing.T) {
	for _, provider := range []string{"tcp", "shm"} {
		t.Run(provider, func(t *testing.T) {
			t.Parallel()
			f, all := newFixture(t), &shown{}
			var nonces sync.Map
			start := func(name string, join ...string) member {
				c := node.Config{
					Name: name, Bind: "127.0.0.1:0", Join: join, GossipKey: make([]byte, 32), HTTP: "127.0.0.1:0", HTTPToken: "token",
					Providers: []string{provider}, Links: node.LinkLimits{IdleAfter: 300 * time.Millisecond},
					Log: zap.New(zapcore.NewCore(zapcore.NewJSONEncoder(zap.NewProductionEncoderConfig()), zapcore.AddSync(all), zap.DebugLevel)),
				}
				onEnvelope(func(e *messages.Envelope) {
					if g := e.GetHelloAck().GetGeneration(); g != nil {
						nonces.Store(g.GetLow(), nil)
						nonces.Store(g.GetHigh(), nil)
					}
				})(&c)
				n, err := node.Start(f.ctx, c)
				f.check(err)
				f.nodes = append(f.nodes, n)
				return member{Node: n}
			}
			f.a = start("a")
			f.b = start("b", f.a.GossipAddress())
			f.p, f.d = f.attach(f.a, "p"), f.attach(f.b, "d")
			f.healthy()
			f.eventually("an idle link", func() bool { return len(all.linesWith("link idle")) > 0 })
			f.healthy()
			all.addAnswers(f, f.a)
			all.addAnswers(f, f.b)
			f.check(f.b.Close(f.ctx))
			all.addAnswers(f, f.a)
			f.check(f.a.Close(f.ctx))

			count := 0
			for nonce := range nonces.Range {
				count++
				for _, base := range []int{10, 16} {
					if lines := all.linesWith(strconv.FormatUint(nonce.(uint64), base)); len(lines) > 0 {
						t.Errorf("%d lines have a nonce, such as %.300s", len(lines), lines[0])
					}
				}
			}
			if count < 4 {
				t.Errorf("got %d nonces, want those of two generations", count)
			}
		})
	}
}

// The actor system of Embed.System has its program's logger, to which it writes whole messages.
func TestAHostsActorSystemLogsNoLostEnvelope(t *testing.T) {
	all := &shown{}
	system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.NewTextHandler(all, nil)) }))
	defer system.Shutdown()
	gone := system.NewLocalPID("gone")
	system.Root.Send(gone, &messages.Envelope{Body: &messages.Envelope_Hello{Hello: &messages.Hello{Nonce: 1}}})
	system.Root.Send(gone, "another message")
	if got := all.linesWith("DeadLetter"); len(got) != 1 {
		t.Errorf("got %q, want only the other message", got)
	}
}
