package relay

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"kvferry/messages"
	"kvferry/node/remoting"
	"kvferry/tests/support/fabric"
)

func TestQueryReturnsTheWholeAnswerOrAnError(t *testing.T) {
	data := make([]byte, answerBytesMost+1)
	rand.NewChaCha8([32]byte{}).Read(data)
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute)
		network := fabric.New(1)
		start := func(name string) *Relay {
			system := remoting.NewSystem(zap.NewNop())
			network.Attach(system, name+":1")
			r, err := Start(Config{
				System: system, Name: "queries", Self: messages.Node{Name: name},
				Address: func(n messages.Node) string { return map[string]string{"a": "a:1"}[n.Name] },
				Answer: func(_ context.Context, query []byte) ([]byte, error) {
					size, err := strconv.Atoi(string(query))
					return data[:size], err
				},
			})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { r.Close() })
			return r
		}
		a, b, outsider := start("a"), start("b"), start("c")
		ask := func(r *Relay, query string) ([]byte, error) {
			return r.Query(t.Context(), b.config.Self, "b:1", []byte(query))
		}
		for _, size := range []int{0, 1, partBytes, partBytes + 1, 20 * partBytes} {
			if got, err := ask(a, strconv.Itoa(size)); err != nil || !bytes.Equal(got, data[:size]) {
				t.Errorf("got %d bytes and %v, want %d bytes", len(got), err, size)
			}
		}
		for query, want := range map[string]string{
			"x": "invalid syntax", "-1": "panicked", strconv.Itoa(len(data)): "ask for less", string(data): "query: got",
		} {
			if _, err := ask(a, query); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
		if _, err := ask(outsider, "1"); err != context.DeadlineExceeded {
			t.Errorf("a non-member got %v, want no answer", err)
		}
		network.SetFaults(fabric.Faults{MessageLoss: 0.1, MessageDuplicate: 0.2})
		for range 100 {
			if got, err := ask(a, "100000"); err == nil && !bytes.Equal(got, data[:100000]) {
				t.Fatal("got a wrong answer without an error")
			}
		}
		if time.Sleep(time.Minute); len(b.answering) > 0 {
			t.Errorf("%d queries have not ended", len(b.answering))
		}
	})
}
