package node

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	decide "kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node/socket"
	"kvferry/pairing"
	"kvferry/transport/rdma"
)

// Routers written for Mooncake read the "engine_id" of each data-parallel rank and send it to decode
// as "remote_engine_id".
func TestQueryReturnsThePrefillInstance(t *testing.T) {
	n, err := Start(t.Context(), Config{Name: "n", Bind: "127.0.0.1:0", HTTP: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close(context.Background())
	get := func() string {
		answer, err := http.Get("http://" + n.HTTPAddress() + "/query")
		if err != nil {
			t.Fatal(err)
		}
		defer answer.Body.Close()
		b, err := io.ReadAll(answer.Body)
		if err != nil || answer.StatusCode != http.StatusOK {
			t.Fatalf("got %s, %v: %s", answer.Status, err, b)
		}
		return strings.TrimSpace(string(b))
	}
	if got := get(); got != "{}" {
		t.Errorf("without an engine the answer is %s, want {}", got)
	}
	d := ownDeployment(1)
	layout, _ := d.Instance(8)
	memory, err := rdma.NewMemory("m", layout.Engines[0].RegionBytes[0])
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	e, err := host{n}.Attach(t.Context(), &socket.Attachment{
		Role: messages.Role_ROLE_PREFILL, Instance: "prefill-0", Layout: layout, Memory: []*rdma.Memory{memory},
	}, inbox{make(chan decide.Notice, 16)}.notify)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := get(), `{"0":{"engine_id":"prefill-0","worker_addr":{}}}`; got != want {
		t.Errorf("the answer is %s, want %s", got, want)
	}
	quiet := make(chan bool)
	e.Detach("the test is over", func() { close(quiet) })
	<-quiet
}

func TestPrefillRanks(t *testing.T) {
	engine := func(role messages.Role, instance string, rank kv.Rank) pairing.EngineStatus {
		return pairing.EngineStatus{Engine: messages.Engine{Instance: instance, Rank: rank}, Role: role, Local: true, State: pairing.Enrolled}
	}
	prefill := messages.Role_ROLE_PREFILL
	elsewhere, refused := engine(prefill, "q", kv.Rank{}), engine(prefill, "r", kv.Rank{})
	elsewhere.Local, refused.State = false, pairing.Turned
	for name, tc := range map[string]struct {
		engines []pairing.EngineStatus
		want    string // the response, or part of the error
	}{
		"ranks that share the cache": {[]pairing.EngineStatus{engine(prefill, "p", kv.Rank{}), engine(prefill, "p", kv.Rank{TP: 1})}, `{"0":{"engine_id":"p","worker_addr":{}}}`},
		"ranks of one instance":      {[]pairing.EngineStatus{engine(prefill, "p", kv.Rank{}), engine(prefill, "p", kv.Rank{DP: 1})}, `{"0":{"engine_id":"p","worker_addr":{}},"1":{"engine_id":"p","worker_addr":{}}}`},
		"an instance for each rank":  {[]pairing.EngineStatus{engine(prefill, "p_dp0", kv.Rank{}), engine(prefill, "p_dp1", kv.Rank{})}, `{"0":{"engine_id":"p_dp0","worker_addr":{}},"1":{"engine_id":"p_dp1","worker_addr":{}}}`},
		"others":                     {[]pairing.EngineStatus{engine(messages.Role_ROLE_DECODE, "d", kv.Rank{}), elsewhere, refused}, `{}`},
		"two servers":                {[]pairing.EngineStatus{engine(prefill, "p", kv.Rank{}), engine(prefill, "q", kv.Rank{})}, "two prefill servers, p and q"},
	} {
		ranks, err := prefillRanks(tc.engines)
		got, _ := json.Marshal(ranks)
		if err != nil {
			got = []byte(err.Error())
		}
		if string(got) != tc.want && (err == nil || !strings.Contains(string(got), tc.want)) {
			t.Errorf("%s: got %s, want %s", name, got, tc.want)
		}
	}
}
