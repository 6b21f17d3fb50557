package web

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"net/http"
	"runtime"
	"runtime/pprof"
	"time"
)

// profile answers with a profile of the process, for "go tool pprof". It is a command, so that only clients that may
// drain the node get one. Importing net/http/pprof would add unguarded routes to an embedder's default mux.
func (s *Server) profile(w *response, r *http.Request) error {
	var body struct {
		Kind    string  `json:"kind"`
		Seconds float64 `json:"seconds"`
	}
	if err := s.readCommand(w, r, &body); err != nil {
		return err
	}
	if body.Seconds < 0 || body.Seconds > profileMost.Seconds() {
		return refuse(http.StatusBadRequest, "seconds: got %v, want 0 to %v", body.Seconds, profileMost.Seconds())
	}
	if body.Seconds != 0 && body.Kind != "cpu" {
		return refuse(http.StatusBadRequest, "kind: got %q, want cpu if seconds is given", body.Kind)
	}
	_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(time.Time{}) // a profile may outlast writeWait; send sets it again
	var out bytes.Buffer
	var err error
	switch body.Kind {
	case "cpu":
		err = profileCPU(r.Context(), &out, cmp.Or(duration(body.Seconds), profileDefault))
	case "heap":
		runtime.GC() // the profile shows the heap at the last collection
		fallthrough
	case "goroutine":
		err = pprof.Lookup(body.Kind).WriteTo(&out, 0)
	default:
		err = refuse(http.StatusBadRequest, "kind: got %q, want cpu, heap or goroutine", body.Kind)
	}
	if err != nil {
		return err
	}
	return w.send(typeBytes, out.Bytes())
}

// profileCPU samples the process for d, or until ctx ends.
func profileCPU(ctx context.Context, out io.Writer, d time.Duration) error {
	if err := pprof.StartCPUProfile(out); err != nil {
		return refusal{err, http.StatusConflict}
	}
	defer pprof.StopCPUProfile()
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return nil
}
