package main

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/asynkron/protoactor-go/actor"
)

// requestTimeout is long enough for all attempts of a request, even with the longest prompt.
const requestTimeout = 2 * time.Minute

//go:embed page.html
var page []byte

// frontEnd turns HTTP requests into messages for the router.
type frontEnd struct {
	root   *actor.RootContext
	router *actor.PID
}

func (f frontEnd) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) { w.Write(page) })
	mux.HandleFunc("GET /state", func(w http.ResponseWriter, _ *http.Request) { f.ask(w, getState{}) })
	mux.HandleFunc("POST /generate", f.generate)
	return http.NewCrossOriginProtection().Handler(mux)
}

func (f frontEnd) generate(w http.ResponseWriter, r *http.Request) {
	switch prompt, crash := r.FormValue("prompt"), r.FormValue("crash"); {
	case prompt == "" || len(prompt) > promptMost:
		http.Error(w, fmt.Sprintf("prompt: got %d bytes, want 1 to %d", len(prompt), promptMost), http.StatusBadRequest)
	case crash != "" && crash != "prefill" && crash != "decode":
		http.Error(w, fmt.Sprintf("crash: got %q, want prefill or decode", crash), http.StatusBadRequest)
	default:
		f.ask(w, &request{Prompt: prompt, Tokens: uint64(len(prompt)), ctx: r.Context(), crash: crash})
	}
}

// ask sends a message to the router and writes its answer.
func (f frontEnd) ask(w http.ResponseWriter, message any) {
	answer, err := f.root.RequestFuture(f.router, message, requestTimeout).Result()
	if refusal, ok := answer.(error); ok {
		err = refusal
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	if q, ok := answer.(*request); ok && q.State == "failed" {
		w.WriteHeader(http.StatusBadGateway)
	}
	_ = json.NewEncoder(w).Encode(answer) // fails only if the client is gone
}
