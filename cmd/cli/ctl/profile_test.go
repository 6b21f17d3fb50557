package ctl

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime/pprof"
	"testing"

	"go.uber.org/zap"

	"kvferry/node/web"
	"kvferry/tests/support/incident"
)

func TestProfileSavesEachKindWithoutAskingAnActor(t *testing.T) {
	server, err := web.Listen(web.Config{Address: "127.0.0.1:0", Log: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	server.Serve()
	t.Chdir(t.TempDir())
	s := shell{t, host{standard: server.Address()}}
	for kind, sampleType := range map[string]string{"cpu --seconds 0.01": "nanoseconds", "heap": "inuse_space", "goroutine": "goroutine"} {
		s.want("profile "+kind+" out", 0, "Saved out")
		saved, err := os.ReadFile("out")
		if err != nil {
			t.Fatal(err)
		}
		unzipped, err := gzip.NewReader(bytes.NewReader(saved))
		if err != nil {
			t.Fatalf("%s: %v", kind, err)
		}
		profile, err := io.ReadAll(unzipped)
		if err != nil || !bytes.Contains(profile, []byte(sampleType)) {
			t.Errorf("%s: got %d bytes and error %v, want samples of %s", kind, len(profile), err, sampleType)
		}
	}
}

func TestARefusedProfileIsExplainedAndLeavesNoFile(t *testing.T) {
	s := shellAt(t, incident.New(t).Start("gpu-1"))
	t.Chdir(t.TempDir())
	s.want("profile disk out", 1, "want cpu, heap or goroutine")
	s.want("profile cpu out --seconds -100", 1, "seconds: got -100")
	s.want("profile cpu out --seconds 301", 1, "want 0 to 300")
	s.want("profile heap out --seconds 1", 1, "want cpu if seconds")
	s.want("profile heap out --node gpu-2", 1, "gpu-2")
	if err := pprof.StartCPUProfile(io.Discard); err == nil { // otherwise go test has started one
		defer pprof.StopCPUProfile()
	}
	s.want("profile cpu out", 1, "already in use")
	if _, err := os.Stat("out"); err == nil {
		t.Error("got a file, want none")
	}
}

func TestOnlyACommandGetsAProfile(t *testing.T) {
	n := incident.New(t).Start("gpu-1")
	for method, want := range map[string]int{"GET": http.StatusMethodNotAllowed, "POST": http.StatusForbidden} {
		r, err := http.NewRequestWithContext(t.Context(), method, "http://"+n.HTTPAddress()+"/v1/profile", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Forwarded", "for=unknown") // a proxy for another host
		got, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		got.Body.Close()
		if got.StatusCode != want {
			t.Errorf("%s: got %s, want %d", method, got.Status, want)
		}
	}
	if _, pattern := http.DefaultServeMux.Handler(httptest.NewRequest("GET", "/debug/pprof/", nil)); pattern != "" {
		t.Errorf("got %q in the default mux, want nothing", pattern)
	}
}
