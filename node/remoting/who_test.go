package remoting_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"kvferry/node/remoting"
)

// Who returns the identity of the process at an address, with or without TLS.
func TestWhoReturnsTheIdentityOfAProcess(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	dir := authority(t)
	secured := &remoting.TLS{CAFile: dir + "/ca.pem", CertFile: dir + "/cert.pem", KeyFile: dir + "/key.pem"}
	for _, c := range []struct {
		name, self string
		tls        *remoting.TLS
	}{{"plain", "a#1", nil}, {"tls", "a#1", secured}, {"no identity", "", nil}} {
		t.Run(c.name, func(t *testing.T) {
			r, err := remoting.Start(remoting.NewSystem(zap.NewNop()), remoting.Config{Bind: "127.0.0.1:0", Self: c.self, TLS: c.tls}, zap.NewNop())
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			if self, err := r.Who(ctx, r.Address()); self != c.self || err != nil {
				t.Errorf("got %q, %v, want %q", self, err, c.self)
			}
			if _, err := r.Who(ctx, "127.0.0.1:5"); err == nil || !strings.HasPrefix(err.Error(), "dial tcp 127.0.0.1:5") {
				t.Errorf("got %v, want a dial error", err)
			}
		})
	}
}

// bulkAnswerer answers a query with 1 MiB for each of its bytes. It blocks on an empty query until the
// caller gives up.
type bulkAnswerer struct{}

func (bulkAnswerer) Answer(ctx context.Context, query []byte) ([]byte, error) {
	if len(query) == 0 {
		<-ctx.Done()
		time.Sleep(100 * time.Millisecond)
	}
	return make([]byte, min(len(query), 17)<<20), ctx.Err()
}

// forwarder fails with the error that it got from a third node.
type forwarder struct{}

func (forwarder) Answer(context.Context, []byte) ([]byte, error) { return nil, remoting.ErrNoQueries }

func TestErrNoQueriesDescribesOnlyTheAskedNode(t *testing.T) {
	for _, answer := range []remoting.Answerer{nil, forwarder{}} {
		r, err := remoting.Start(remoting.NewSystem(zap.NewNop()), remoting.Config{Bind: "127.0.0.1:0", Answer: answer}, zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		if _, err := r.Query(t.Context(), r.Address(), nil); err == nil || errors.Is(err, remoting.ErrNoQueries) != (answer == nil) {
			t.Errorf("answerer %T: got %v", answer, err)
		}
	}
}

func TestQueriesAreBoundedAndUseTLS(t *testing.T) {
	dir := authority(t)
	listen := func(c remoting.Config) *remoting.Remote {
		r, err := remoting.Start(remoting.NewSystem(zap.NewNop()), c, zap.NewNop())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { r.Close() })
		return r
	}
	r := listen(remoting.Config{Bind: "127.0.0.1:0", Answer: bulkAnswerer{}, TLS: &remoting.TLS{CAFile: dir + "/ca.pem", CertFile: dir + "/cert.pem", KeyFile: dir + "/key.pem"}})
	plain := start(t, "127.0.0.1:0", "")
	if _, err := r.Query(t.Context(), plain.address, []byte{1}); err == nil || !strings.Contains(err.Error(), "has certificates and the peer has none") {
		t.Errorf("a node without TLS: got %v", err)
	}
	brief, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if _, err := r.Query(brief, r.Address(), nil); err == nil || err.Error() != "no answer in time" {
		t.Errorf("a node that hangs: got %v", err)
	}
	for size, want := range map[int]string{17: "answer: got", 1 << 20: "query: got"} {
		if _, err := r.Query(t.Context(), r.Address(), make([]byte, size)); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if answer, err := r.Query(t.Context(), r.Address(), make([]byte, 16)); err != nil || len(answer) != 16<<20 {
		t.Errorf("got %d bytes, %v", len(answer), err)
	}
}

// The kernel of a frozen node still accepts connections, so only the handshake gets no answer.
func TestAFrozenNodeIsNotReportedLikeAWrongKey(t *testing.T) {
	frozen, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer frozen.Close()
	dir := authority(t)
	secured := &remoting.TLS{CAFile: dir + "/ca.pem", CertFile: dir + "/cert.pem", KeyFile: dir + "/key.pem"}
	r, err := remoting.Start(remoting.NewSystem(zap.NewNop()), remoting.Config{Bind: "127.0.0.1:0", TLS: secured}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if _, err := r.Query(t.Context(), frozen.Addr().String(), nil); err == nil || err.Error() != "no answer in time" {
		t.Errorf("got %v, want no answer in time", err)
	}
}
