package web

import (
	"crypto/subtle"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"

	"kvferry/internal/kernel"
)

// public lists the paths that need neither TLS nor credentials, because their clients support none.
var public = []string{"/healthz", "/readyz", "/query"}

// guard decides which requests a server accepts. Commands need the token, or must come from the node's user or
// root on this host. If the server has no TLS, any client may read. If it has TLS, other hosts must use
// HTTPS, and need a certificate or the token to read. Only those users, the token and a certificate may read all of an
// answer: see hidden. Only Linux tells a client's user, so elsewhere no client counts as one of those users.
//
// A browser on this host also runs the scripts of other sites. The guard recognizes their requests by the
// origin. If a site points its own DNS name at this host (DNS rebinding), the Host header reveals the site.
type guard struct {
	token    string
	tls      bool
	loopback bool     // the server listens on a loopback address
	names    []string // of this host
	origins  http.CrossOriginProtection
	owner    func(*http.Request) error // checks the user of a client on this host; nil if the system cannot
}

func newGuard(c Config, l net.Listener) *guard {
	configured, _, _ := net.SplitHostPort(c.Address)
	hostname, _ := os.Hostname() // without it, clients must use an address
	g := &guard{
		token: c.Token, tls: c.TLS != nil,
		loopback: l != nil && ipOf(l.Addr().String()).IsLoopback(), names: []string{"localhost", configured, hostname},
	}
	if kernel.IsLinux {
		g.owner = checkOwner
	}
	return g
}

func (g *guard) before(next http.Handler) http.Handler {
	return handler(func(w *response, r *http.Request) error {
		w.Header().Set("X-Content-Type-Options", "nosniff")
		err := g.check(r)
		if err == nil {
			next.ServeHTTP(w.ResponseWriter, r)
		}
		return err
	})
}

func (g *guard) check(r *http.Request) error {
	if err := g.origins.Check(r); err != nil {
		return refuse(http.StatusForbidden, "%v", err)
	}
	command := r.Method != http.MethodGet && r.Method != http.MethodHead
	private := g.tls && !slices.Contains(public, r.URL.EscapedPath())
	restricted := private && !fromThisHost(r)
	encrypted, certified := tlsOf(r)
	switch {
	case restricted && !encrypted:
		return refuse(http.StatusForbidden, "got plain HTTP from another host, want HTTPS; pass --tls-ca to the kvferry command")
	case g.hasToken(r):
	case restricted && !command && !certified:
		return refuse(http.StatusUnauthorized, "authorization: got none that is valid, want a client certificate (--tls-cert) or the node's HTTP token")
	case command && g.owner == nil && g.token == "":
		return refuse(http.StatusForbidden, "this node has no HTTP token, and a command needs one, "+whyToken+": start the node with --http-token-file, and give the command --token-file")
	case command && g.owner == nil:
		return refuse(http.StatusUnauthorized, "authorization: got no valid token, want the node's HTTP token, "+whyToken)
	case command && !fromThisHost(r) && g.token == "":
		return refuse(http.StatusForbidden, "this node has no HTTP token, so it accepts commands only from its own host")
	case command && !fromThisHost(r):
		return refuse(http.StatusUnauthorized, "authorization: got no valid token, want the node's HTTP token for a command from another host")
	case (command || (g.loopback || private) && !certified) && !g.ownName(r.Host):
		return refuse(http.StatusForbidden, "host: got %q, want localhost or an IP address, or else the node's HTTP token", r.Host)
	case command:
		return g.checkLocalCommand(r)
	}
	return nil
}

const whyToken = "because only Linux tells a client's user"

// What a client is told if it may not read all.
const (
	whatIsHidden  = "Request IDs, the details of failures, and the log are hidden. To see them, "
	withToken     = `run a command such as "kvferry rooms --token-file FILE" with the token of the node's http-token-file`
	hiddenByUser  = whatIsHidden + "be root or the node's user on its host (also by ssh -L), or " + withToken + "."
	hiddenByName  = whatIsHidden + "name the node by localhost or an IP address, as root or the node's user."
	hiddenFromAll = whatIsHidden + withToken + ", " + whyToken + "."
)

// hidden returns "" if a client may read what requests and engines have written, and the log. Otherwise it returns a
// line that says what is hidden, and how to see it.
func (g *guard) hidden(w http.ResponseWriter, r *http.Request) string {
	switch _, certified := tlsOf(r); {
	case certified || g.hasToken(r):
		return ""
	case g.owner == nil:
		return hiddenFromAll
	case !fromThisHost(r):
		return hiddenByUser
	case !g.ownName(r.Host):
		return hiddenByName
	}
	err := g.connectionOwner(r)
	if errors.Is(err, errUnknownUser) { // the search can miss a socket, and a new connection gets a new search
		w.Header().Set("Connection", "close")
	}
	if err != nil {
		return hiddenByUser
	}
	return ""
}

// connectionOwner checks the user once for each connection, because that reads the kernel's whole table of sockets.
func (g *guard) connectionOwner(r *http.Request) error {
	c, ok := r.Context().Value(connKey{}).(*sharedConn)
	if !ok {
		return g.owner(r)
	}
	c.checkOwner.Do(func() { c.ownerErr = g.owner(r) })
	return c.ownerErr
}

// checkLocalCommand checks a command that comes from this host without the token.
func (g *guard) checkLocalCommand(r *http.Request) error {
	switch err := g.owner(r); {
	case err == nil:
		return nil
	case g.token == "":
		return refuse(http.StatusForbidden, "client: %v, want root or the node's user (%d), because this node has no --http-token-file", err, os.Geteuid())
	default:
		return refuse(http.StatusUnauthorized, "client: %v, want root, the node's user (%d) or the node's HTTP token", err, os.Geteuid())
	}
}

func (g *guard) hasToken(r *http.Request) bool {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	return g.token != "" && strings.EqualFold(scheme, "Bearer") && subtle.ConstantTimeCompare([]byte(token), []byte(g.token)) == 1
}

func (g *guard) ownName(hostPort string) bool {
	host := (&url.URL{Host: hostPort}).Hostname()
	_, err := netip.ParseAddr(host)
	return err == nil || host == "" || slices.ContainsFunc(g.names, func(name string) bool { return strings.EqualFold(name, host) })
}

// fromThisHost reports whether the client is on this host, and is not a proxy that declares itself.
func fromThisHost(r *http.Request) bool {
	if r.Header.Get("Forwarded") != "" || r.Header.Get("X-Forwarded-For") != "" {
		return false
	}
	client := ipOf(r.RemoteAddr)
	local, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	return client.IsLoopback() || ok && client.IsValid() && client == ipOf(local.String())
}

// ipOf returns the IP address of ip:port, or the invalid address.
func ipOf(address string) netip.Addr {
	parsed, _ := netip.ParseAddrPort(address)
	return parsed.Addr().Unmap()
}
