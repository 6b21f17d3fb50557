package web

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/node/web/survey"
)

const (
	typeJSON   = "application/json"
	typeLines  = "application/x-ndjson"
	typeEvents = "text/event-stream"
	typeBytes  = "application/octet-stream"
)

// refusal is an error with an HTTP status code. Other errors give 503.
type refusal struct {
	error
	code int
}

func refuse(code int, format string, args ...any) error {
	return refusal{fmt.Errorf(format, args...), code}
}

// handler answers a request. Its error is sent as a status.Error, unless the response has begun.
type handler func(*response, *http.Request) error

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	out := &response{ResponseWriter: w, code: http.StatusOK}
	err := h(out, r)
	if err == nil || out.begun {
		return
	}
	out.code = http.StatusServiceUnavailable
	if refused, ok := errors.AsType[refusal](err); ok {
		out.code = refused.code
	} else if errors.Is(err, survey.ErrUnknownNode) {
		out.code = http.StatusNotFound
	}
	if out.code == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	_ = out.result(status.Error{Error: err.Error()}, nil) // the client may have disconnected
}

// only returns a handler that refuses requests with another method. Unlike http.ServeMux, the handler sends
// the refusal as JSON.
func only(method string, next http.Handler) handler {
	return func(w *response, r *http.Request) error {
		if r.Method != method && (r.Method != http.MethodHead || method != http.MethodGet) {
			w.Header().Set("Allow", method)
			return refuse(http.StatusMethodNotAllowed, "method: got %s, want %s", r.Method, method)
		}
		next.ServeHTTP(w.ResponseWriter, r)
		return nil
	}
}

// response writes a single value or a stream.
type response struct {
	http.ResponseWriter
	code  int
	begun bool
}

// result sends v, or returns err.
func (w *response) result(v any, err error) error {
	if err != nil {
		return err
	}
	return w.encode(typeJSON, "", v, "\n")
}

// line sends one line of a stream of JSON values.
func (w *response) line(v any) error { return w.encode(typeLines, "", v, "\n") }

// event sends a server-sent event. fields are whole lines that precede its data.
func (w *response) event(fields string, v any) error {
	return w.encode(typeEvents, fields+"data: ", v, "\n\n")
}

func (w *response) encode(contentType, before string, v any, after string) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return w.send(contentType, []byte(before), b, []byte(after))
}

// send writes and flushes. It fails if the client does not read within writeWait.
func (w *response) send(contentType string, parts ...[]byte) error {
	control := http.NewResponseController(w.ResponseWriter)
	_ = control.SetWriteDeadline(time.Now().Add(writeWait)) // on a closed connection, the write fails too
	if !w.begun {
		w.begun = true
		w.Header().Set("Content-Type", contentType)
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("X-Accel-Buffering", "no") // nginx would hold a stream back
		w.WriteHeader(w.code)
	}
	for _, b := range parts {
		if _, err := w.Write(b); err != nil {
			return err
		}
	}
	return control.Flush()
}
