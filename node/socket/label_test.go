package socket

import (
	"strings"
	"testing"

	"kvferry/engine"
	"kvferry/node/socket/api"
)

func TestAnyLabelIsAcceptedAndBounded(t *testing.T) {
	id, traceparent := []byte("a\xff\x1b"), []byte(strings.Repeat("t", 1000))
	want := engine.Label{RequestID: "a??", Traceparent: strings.Repeat("t", 128)}
	var f callReader
	c, err := f.open(&api.Open{Room: 1, LimitMs: 1, RequestId: id, Traceparent: traceparent})
	if err != nil || c.(engine.Open).Label != want {
		t.Errorf("open: got %+v and %v, want %+v", c, err, want)
	}
	c, err = f.receive(&api.Receive{Room: 1, LimitMs: 1, RequestId: id, Traceparent: traceparent})
	if err != nil || c.(engine.Receive).Label != want {
		t.Errorf("receive: got %+v and %v, want %+v", c, err, want)
	}
}
