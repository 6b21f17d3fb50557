package web

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"mime"
	"net/http"
	"time"

	"go.uber.org/zap"

	"kvferry/actors/observe/status"
	"kvferry/node/web/preflight"
	"kvferry/node/web/survey"
)

// readCommand decodes the body of a POST request, which may be empty, and logs the client's address.
func (s *Server) readCommand(w *response, r *http.Request, body any) error {
	if r.URL.RawQuery != "" { // ignoring ?node= would drain the wrong node
		return refuse(http.StatusBadRequest, "parameters: got %q, want none: a command applies to the node that receives it", r.URL.RawQuery)
	}
	if kind, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); kind != typeJSON {
		return refuse(http.StatusUnsupportedMediaType, "content type: got %q, want %s", r.Header.Get("Content-Type"), typeJSON)
	}
	d := json.NewDecoder(http.MaxBytesReader(w.ResponseWriter, r.Body, requestBytesMost))
	d.DisallowUnknownFields()
	if err := d.Decode(body); err != nil && err != io.EOF {
		return refuse(http.StatusBadRequest, "body: %v", err)
	}
	if _, err := d.Token(); err != io.EOF {
		return refuse(http.StatusBadRequest, "body: got more text after the JSON object, want one object")
	}
	s.config.Log.Info("command received", zap.String("path", r.URL.Path), zap.String("client", r.RemoteAddr))
	return nil
}

func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

func (s *Server) drain(leave bool) handler {
	return func(w *response, r *http.Request) error {
		var body struct {
			Timeout float64 `json:"timeout_seconds"`
		}
		if err := s.readCommand(w, r, &body); err != nil {
			return err
		}
		if body.Timeout < 0 || body.Timeout > drainMost.Seconds() {
			return refuse(http.StatusBadRequest, "timeout_seconds: got %v, want 0 to %v", body.Timeout, drainMost.Seconds())
		}
		drained := s.config.Node.Drain(duration(body.Timeout), leave)
		for {
			// A leave closes the server, which ends the request's context. The last line must still be sent.
			over := r.Context().Err() != nil
			ctx, cancel := context.WithTimeout(context.Background(), localWait)
			progress := s.config.Node.DrainProgress(ctx)
			cancel()
			if err := w.line(progress); err != nil || progress.Done || over {
				return err
			}
			select {
			case <-drained:
			case <-time.After(progressEvery):
			case <-r.Context().Done():
			}
		}
	}
}

func (s *Server) join(w *response, r *http.Request) error {
	var body struct {
		Addresses []string `json:"addresses"`
	}
	if err := s.readCommand(w, r, &body); err != nil {
		return err
	}
	if len(body.Addresses) == 0 {
		return refuse(http.StatusBadRequest, "addresses: got none, want the gossip address of at least one node")
	}
	joined, err := s.config.Node.Join(r.Context(), body.Addresses)
	if err != nil {
		return refuse(http.StatusBadRequest, "addresses: %v", err)
	}
	return w.result(joined, nil)
}

func (s *Server) forget(w *response, r *http.Request) error {
	var body struct {
		Name string `json:"name"`
	}
	if err := s.readCommand(w, r, &body); err != nil {
		return err
	}
	forgotten, err := s.config.Survey.Forget(body.Name)
	if errors.Is(err, survey.ErrNotLost) {
		return refusal{err, http.StatusNotFound}
	}
	return w.result(forgotten, err)
}

func (s *Server) preflight(w *response, r *http.Request) error {
	var body struct {
		Bytes uint64 `json:"bytes"`
	}
	if err := s.readCommand(w, r, &body); err != nil {
		return err
	}
	if err := preflight.CheckBytes(body.Bytes); err != nil {
		return refusal{err, http.StatusBadRequest}
	}
	return s.config.Node.Preflight(r.Context(), body.Bytes, func(c status.Check) error { return w.line(c) })
}
