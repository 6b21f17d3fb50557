package ctl

import (
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"kvferry/node"
	"kvferry/tests/support/incident"
)

func TestCommandsSayWhatIsHiddenAndTheTokenShowsIt(t *testing.T) {
	const line = "Request IDs, the details of failures, and the log are hidden. To see them, .*--token-file"
	c := incident.New(t)
	n := c.Start("gpu-1", func(c *node.Config) { c.HTTPToken = "token" })
	p, d := c.Attach(n, "prefill", "prefill-a", 1), c.Attach(c.Start("gpu-2"), "decode", "decode-a", 1)
	c.Pair(p, d)
	c.Send(p, 1, "private-id")
	c.Abort(p, d, 2, "private-id", "a private reason")
	proxy := httptest.NewServer(httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: n.HTTPAddress()})) // makes its clients strangers
	defer proxy.Close()
	s, file := shell{t, host{standard: proxy.Listener.Addr().String()}}, filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte("token\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for command, code := range map[string]int{"rooms": 0, "rooms -o json": 0, "room 2": 0, "room 2 -o json": 0, "pages": 0, "pairs": 0, "events": 1} {
		t.Setenv(tokenVariable, file+".unreadable")
		s.soon(command+" --token-file "+file, 0, "private")
		if out := s.want(command, code, line); strings.Contains(out, "private") || strings.Count(out, "Request IDs") != 1 {
			t.Errorf("%s: got %s, want one line in place of the details", command, out)
		}
		t.Setenv(tokenVariable, file)
		if out := s.want(command, 0, "private"); strings.Contains(out, "hidden") {
			t.Errorf("%s: got %s, want nothing hidden", command, out)
		}
	}
	t.Setenv(tokenVariable, file+".unreadable")
	s.want("rooms --failed", 0, `aborted \(details hidden\) \(class caller, kind aborted`)
	s.want("room private-id", 1, "want a room number", line)
	s.want("room 12345678", 2, "No room matches", line)
	s.want("events -f", 1, line)
	s.want("drain", 1, tokenVariable)
	if out := s.want("members", 0, "gpu-2"); strings.Contains(out, "hidden") {
		t.Errorf("members hides nothing, but says: %s", out)
	}
}
