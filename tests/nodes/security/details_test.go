package security

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/internal/certs"
	"kvferry/node"
	"kvferry/tests/support/incident"
)

// private is in everything that a request or an engine writes in these tests.
const private = "private"

// reader is a client of a node's HTTP API.
type reader struct {
	tls       *tls.Config
	otherUser bool
	headers   []string
}

// get returns the status and the body of an answer. Of a stream it returns the first part.
func (c reader) get(t *testing.T, n *node.Node, path string, headers ...string) (int, string) {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	r, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.HTTPAddress()+path, nil) // the paths are valid
	if c.tls != nil {
		r.URL.Scheme = "https"
	}
	for _, header := range append(headers, c.headers...) {
		key, value, _ := strings.Cut(header, ": ")
		r.Header.Set(key, value)
	}
	dialer := net.Dialer{Control: c.own}
	response, err := (&http.Transport{TLSClientConfig: c.tls, DialContext: dialer.DialContext, DisableKeepAlives: true}).RoundTrip(r)
	if err != nil {
		t.Errorf("%s: %v", path, err)
		return 0, ""
	}
	defer response.Body.Close()
	if response.Header.Get("Content-Type") == "text/event-stream" {
		time.AfterFunc(200*time.Millisecond, cancel)
	}
	body, _ := io.ReadAll(response.Body) // a stream ends with an error
	return response.StatusCode, string(body)
}

// own gives a socket to the reader's user.
func (c reader) own(_, _ string, socket syscall.RawConn) (err error) {
	if c.otherUser {
		_ = socket.Control(func(fd uintptr) { err = syscall.Fchown(int(fd), os.Geteuid()+1, -1) }) // the socket is open
	}
	return err
}

func (c reader) skipUnlessPossible(t *testing.T) {
	if c.otherUser && os.Geteuid() != 0 {
		t.Skip("only root can give a socket to another user")
	}
}

// privateRooms returns a cluster with rooms in every state.
func privateRooms(t *testing.T) *incident.Cluster {
	t.Parallel()
	c := incident.New(t)
	token := func(c *node.Config) { c.HTTPToken = "token" }
	p, d := c.Attach(c.Start("a", token), "prefill", "p", 1), c.Attach(c.Start("b", token), "decode", "d", 1)
	c.Pair(p, d)
	c.Complete(p, d, 1, private+"-complete")
	c.Send(p, 2, private+"-at-prefill")
	c.Receive(p, d, 3, private+"-at-decode")
	nowhere := incident.Instance{Name: private + "-instance"}
	c.Receive(nowhere, d, 4, "")
	c.Receive(nowhere, d, 5, "")[0].Abort(private + " reason")
	for room := range 2 { // each role aborts one
		both := append(c.Send(p, uint64(6+room), private+"-aborted"), c.Receive(p, d, uint64(6+room), private+"-aborted")...)
		both[room].Abort("refused with status 400: a " + private + " prompt")
		c.Wait(both).Free()
	}
	return c
}

func TestOnlyTheOwnerAndTheTokenReadDetails(t *testing.T) {
	c := privateRooms(t)
	detailed := []string{
		"/v1/node", "/v1/node?node=a", "/v1/node?node=b", "/v1/cluster", "/v1/cluster?node=a", "/v1/pages",
		"/v1/rooms", "/v1/rooms?state=all", "/v1/rooms?state=failed", "/v1/rooms?id=4", "/v1/rooms?state=ended&id=6.0",
	}
	plain := []string{"/", "/healthz", "/readyz", "/metrics", "/query", "/v1/routes"}
	const stream = "Accept: text/event-stream"
	(&fixture{T: t}).eventually("the failures in the log", func() bool {
		_, body := reader{}.get(t, c.Nodes[0], "/v1/events")
		return strings.Count(body, "room failed") >= 5
	})
	var all sync.WaitGroup // concurrent requests share the answers of the nodes
	defer all.Wait()
	for name, tc := range map[string]struct {
		reader
		seesAll bool
	}{
		"the node's user":      {reader{}, true},
		"the token":            {reader{headers: []string{remote, withToken}}, true},
		"another user's token": {reader{otherUser: true, headers: []string{withToken}}, true},
		"another user":         {reader{otherUser: true}, false},
		"another host":         {reader{headers: []string{remote}}, false},
		"a wrong token":        {reader{headers: []string{remote, withToken + "x"}}, false},
	} {
		check := func(t *testing.T, n *node.Node) {
			for _, path := range detailed {
				code, body := tc.get(t, n, path)
				if code != http.StatusOK || strings.Contains(body, private) != tc.seesAll || strings.Contains(body, `"hidden":"Request IDs`) == tc.seesAll {
					t.Errorf("%s: got %d %s", path, code, body)
				}
			}
			for _, path := range plain {
				if code, body := tc.get(t, n, path); code != http.StatusOK || strings.Contains(body, private) {
					t.Errorf("%s: got %d %s", path, code, body)
				}
			}
			if code, body := tc.get(t, n, "/v1/routes", stream); code != http.StatusOK || strings.Contains(body, private) {
				t.Errorf("the stream of routes: got %d %s", code, body)
			}
			for _, accept := range []string{"Accept: */*", stream} {
				code, body := tc.get(t, n, "/v1/events", accept)
				refused := code == http.StatusForbidden && strings.Contains(body, "To see them") && !strings.Contains(body, private)
				if tc.seesAll && code != http.StatusOK || !tc.seesAll && !refused {
					t.Errorf("the log, %s: got %d %s", accept, code, body)
				}
			}
		}
		all.Go(func() {
			t.Run(name, func(t *testing.T) {
				tc.skipUnlessPossible(t)
				for _, n := range c.Nodes {
					check(t, n)
				}
			})
		})
	}
}

func TestAStrangersSearchTellsNothingOfRequestIDs(t *testing.T) {
	t.Parallel()
	c := incident.New(t)
	n := c.Start("a")
	p := c.Attach(n, "prefill", "p", 1)
	c.Send(p, 1, "chatcmpl-0012345678.0ab")
	c.Send(p, 2, "12345678")
	c.Send(p, 3, strings.Repeat("x", 200)+"12345678") // a node cuts it, and then compares less
	c.Send(p, 4, "7")
	c.Send(p, 5, "job-87654321-0")
	c.Send(p, 12345678, "")
	search := func(client reader, query string) string {
		code, body := client.get(t, n, "/v1/rooms?"+query)
		var list status.Rooms
		if err := json.Unmarshal([]byte(body), &list); err != nil || code != http.StatusOK {
			return fmt.Sprint(code)
		}
		var rooms []uint64
		for _, r := range list.Rooms {
			rooms = append(rooms, r.Room)
		}
		return fmt.Sprint(rooms, "+", list.Omitted)
	}
	for query, want := range map[string]struct{ owner, stranger string }{
		"id=12345678":             {"[2 12345678]+0", "[12345678]+0"},
		"id=12345678&limit=1":     {"[2]+1", "[12345678]+0"},
		"id=0012345678":           {"[12345678]+0", "[12345678]+0"},
		"id=12345678.0":           {"[12345678]+0", "[12345678]+0"},
		"id=12345678.1":           {"[]+0", "[]+0"},
		"id=7":                    {"[4]+0", "[]+0"},
		"id=87654321":             {"[5]+0", "[]+0"},
		"id=87654321&limit=1":     {"[5]+0", "[]+0"},
		"id=job":                  {"[5]+0", "403"},
		"id=4":                    {"[4]+0", "[4]+0"},
		"id=12345678.0a":          {"[1]+0", "403"},
		"id=chatcmpl-00":          {"[1]+0", "403"},
		"id=chatcmpl-99":          {"[]+0", "403"},
		"id=18446744073709551616": {"[]+0", "403"},
	} {
		owner, stranger := search(reader{}, query), search(reader{headers: []string{remote}}, query)
		if owner != want.owner || stranger != want.stranger {
			t.Errorf("%s: the owner got %s and a stranger %s, want %s and %s", query, owner, stranger, want.owner, want.stranger)
		}
	}
}

func TestWithCertificatesAnotherUserNeedsOneForTheDetails(t *testing.T) {
	reader{otherUser: true}.skipUnlessPossible(t)
	f := secured(t)
	for name, tc := range map[string]struct {
		tls *tls.Config
		log int
	}{
		"plain":         {nil, http.StatusForbidden},
		"anonymous":     {f.client("keys", certs.Pair{}), http.StatusForbidden},
		"a certificate": {f.client("keys", f.pairOf("keys/client")), http.StatusOK},
	} {
		client := reader{tls: tc.tls, otherUser: true}
		rooms, _ := client.get(t, f.a.Node, "/v1/rooms")
		log, _ := client.get(t, f.a.Node, "/v1/events")
		if rooms != http.StatusOK || log != tc.log {
			t.Errorf("%s: got %d for the rooms and %d for the log, want 200 and %d", name, rooms, log, tc.log)
		}
	}
}
