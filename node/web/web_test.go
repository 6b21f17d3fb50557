package web

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kvferry/actors/observe/status"
)

// The requests are only passed to the handler; none is sent.
func TestGuard(t *testing.T) {
	const local, own, other = "127.0.0.1:1", "192.0.2.1:1", "192.0.2.2:1"
	for name, tc := range map[string]struct {
		loopback                            bool
		token, method, client, host, header string
		want                                int
	}{
		"read from anywhere":            {false, "t", "GET", other, "node.example", "", 200},
		"read on loopback":              {true, "", "GET", local, "LOCALHOST:7950", "", 200},
		"read on loopback, other name":  {true, "", "GET", local, "site.example", "", 403},
		"command from loopback":         {false, "t", "POST", "[::1]:1", "[::1]:7950", "", 200},
		"command from the own address":  {false, "", "POST", own, own, "", 200},
		"command with another name":     {false, "", "POST", local, "site.example", "", 403},
		"command from another site":     {true, "", "POST", local, local, "Sec-Fetch-Site: cross-site", 403},
		"command from another origin":   {true, "", "POST", local, local, "Origin: http://site.example", 403},
		"command through a local proxy": {true, "", "POST", local, local, "X-Forwarded-For: 192.0.2.2", 403},
		"remote, no token is set":       {false, "", "POST", other, own, "Authorization: Bearer ", 403},
		"remote, without the token":     {false, "t", "POST", other, own, "", 401},
		"remote, with a wrong token":    {false, "t", "POST", other, own, "Authorization: Bearer tt", 401},
		"remote, with the token":        {false, "t", "POST", other, "node.example", "Authorization: Bearer t", 200},
	} {
		ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 7950})
		r, w, served := httptest.NewRequestWithContext(ctx, tc.method, "/", nil), httptest.NewRecorder(), false
		r.RemoteAddr, r.Host = tc.client, tc.host
		if key, value, ok := strings.Cut(tc.header, ": "); ok {
			r.Header.Set(key, value)
		}
		g := &guard{token: tc.token, loopback: tc.loopback, names: []string{"localhost"}, owner: func(*http.Request) error { return nil }}
		g.before(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { served = true })).ServeHTTP(w, r)
		if w.Code != tc.want || served != (tc.want == 200) {
			t.Errorf("%s: got %d %s, want %d", name, w.Code, w.Body, tc.want)
		}
	}
}

type hungNode struct{ Node }

func (hungNode) Status(ctx context.Context) (status.Node, error) {
	<-ctx.Done()
	return status.Node{}, context.Cause(ctx)
}

func TestProbesFailWhenActorsHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{config: Config{Node: hungNode{}}}
		for _, path := range []string{"/healthz", "/readyz"} {
			w := httptest.NewRecorder()
			if s.routes().ServeHTTP(w, httptest.NewRequest("GET", path, nil)); w.Code != 503 || !strings.Contains(w.Body.String(), "did not answer") {
				t.Errorf("%s: got %d %s", path, w.Code, w.Body)
			}
		}
	})
}

// oneConn is a listener that accepts one connection.
type oneConn struct{ conn net.Conn }

func (l *oneConn) Addr() net.Addr { return nil }
func (l *oneConn) Close() error   { return nil }

func (l *oneConn) Accept() (c net.Conn, err error) {
	if c, l.conn = l.conn, nil; c == nil {
		err = net.ErrClosed
	}
	return c, err
}

func TestStreamEndsOnlyWhenItsClientStopsReading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, conn := net.Pipe()
		defer client.Close()
		dropped := make(chan struct{})
		server := &http.Server{ReadTimeout: readWait, WriteTimeout: writeWait, Handler: handler(func(w *response, r *http.Request) error {
			defer close(dropped)
			for w.event("", 1) == nil && r.Context().Err() == nil {
				time.Sleep(time.Second)
			}
			return nil
		})}
		go server.Serve(&oneConn{conn})
		io.WriteString(client, "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
		if _, err := io.CopyN(io.Discard, client, 10_000); err != nil { // takes minutes
			t.Fatal(err)
		}
		select {
		case <-dropped:
		case <-time.After(2 * writeWait):
			t.Error("the stream still waits for its client")
		}
	})
}
