package ctl

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/internal/printable"
	"kvferry/internal/smallfile"
)

// newTransport returns a transport that uses no proxy and follows no redirect, so a request and its token
// reach only the given address. A request fails if the node sends nothing for the given time.
func newTransport(silence time.Duration) *http.Transport {
	return &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := (&net.Dialer{Timeout: answerWait}).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return timedConn{conn, silence}, nil
	}}
}

// timedConn limits the time of each Read.
type timedConn struct {
	net.Conn
	limit time.Duration
}

func (c timedConn) Read(b []byte) (int, error) {
	_ = c.SetReadDeadline(time.Now().Add(c.limit)) // on a closed connection, the read fails too
	return c.Conn.Read(b)
}

// client calls the HTTP API of one node.
type client struct {
	transport *http.Transport
	base      *url.URL
	token     string
	tokenErr  error  // why the file of tokenVariable gives no token
	node      string // restricts queries to this node, if set
}

func (o *options) newClient(address string) (*client, error) {
	full := address
	if !strings.Contains(address, "://") {
		full = "http://" + address
	}
	base, err := url.Parse(full)
	if err != nil || base.Host == "" || full != address && base.Port() == "" || base.Scheme != "http" && base.Scheme != "https" {
		return nil, fmt.Errorf("--address or %s is %q, want host:port or an HTTP URL", addressVariable, address)
	}
	if base.Hostname() == "" {
		base.Host = "127.0.0.1" + base.Host
	}
	c := &client{transport: newTransport(silenceMost), base: base, node: o.node}
	if err := o.secure(c, full == address); err != nil {
		return nil, err
	}
	if o.tokenFile == "" {
		// The variable may name the node's own file, which not every user can read. Only a change fails for that.
		c.tokenErr = c.readToken(tokenVariable, os.Getenv(tokenVariable))
	}
	return c, c.readToken("--token-file", o.tokenFile)
}

// readToken sets the token from the file that a setting names, if it names one.
func (c *client) readToken(setting, file string) error {
	if file == "" {
		return nil
	}
	if err := smallfile.CheckTokenPath(file); err != nil {
		return fmt.Errorf("%s: %w", setting, err)
	}
	text, err := smallfile.Read(file)
	if err != nil {
		return fmt.Errorf("%s: %w", setting, err)
	}
	token := strings.TrimSpace(string(text))
	if token == "" || printable.Text(token) != token {
		return fmt.Errorf("%s: %s has no token, want one line of text", setting, file)
	}
	c.token = token
	return nil
}

func (c *client) url(path string, query url.Values) string {
	all, u := url.Values{}, c.base.JoinPath("v1", path)
	maps.Copy(all, query)
	if c.node != "" {
		all.Set("node", c.node)
	}
	u.RawQuery = all.Encode()
	return u.String()
}

// do sends a request and returns the body of a successful response.
func (c *client) do(ctx context.Context, method, url string, header http.Header, body []byte) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	maps.Copy(request.Header, header)
	if c.token != "" {
		request.Header.Set("Authorization", "Bearer "+c.token)
	}
	response, err := c.transport.RoundTrip(request)
	if err != nil && strings.Contains(err.Error(), "tls: ") { // a peer's alert has no exported type
		return nil, fmt.Errorf("TLS with %s failed (%w); check that the node has certificates, and that --tls-ca and --tls-cert belong to its cluster", c.base.Host, err)
	}
	if err != nil {
		return nil, fmt.Errorf("no node answers at %s (%w); --address must be the --http of a running node, by default %d above its gossip port", c.base.Host, err, httpPortOffset)
	}
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	defer response.Body.Close()
	var refusal status.Error
	if json.NewDecoder(io.LimitReader(response.Body, bodyBytesMost)).Decode(&refusal) != nil || refusal.Error == "" {
		return nil, c.errNotANode(errors.New(response.Status))
	}
	if response.StatusCode == http.StatusUnauthorized {
		refusal.Error += "; give the node's token with --token-file"
	}
	return nil, errors.New(refusal.Error)
}

func (c *client) errNotANode(err error) error {
	return fmt.Errorf("%s does not answer like a KVFerry node: %w", c.base.Host, err)
}

// get returns the answer to a query.
func get[T any](ctx context.Context, c *client, path string, query url.Values) (answer T, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, answerWait, fmt.Errorf("timed out after %v", answerWait))
	defer cancel()
	body, err := c.do(ctx, http.MethodGet, c.url(path, query), nil, nil)
	if err != nil {
		return answer, err
	}
	defer body.Close()
	if err := json.NewDecoder(body).Decode(&answer); err != nil {
		return answer, c.errNotANode(err)
	}
	return answer, nil
}

// command sends a POST request, and returns the body of a successful response.
func (c *client) command(ctx context.Context, path string, arguments map[string]any) (io.ReadCloser, error) {
	if c.tokenErr != nil {
		return nil, c.tokenErr
	}
	request, err := json.Marshal(arguments)
	if err != nil {
		return nil, err
	}
	return c.do(ctx, http.MethodPost, c.url(path, nil), http.Header{"Content-Type": {"application/json"}}, request)
}

// post requests a change, and calls the function `each` for every value of the response as it arrives.
func post[T any](ctx context.Context, c *client, path string, arguments map[string]any, each func(T) error) error {
	body, err := c.command(ctx, path, arguments)
	if err != nil {
		return err
	}
	return eachLine(c, body, "", each)
}

// follow calls the function `each` for every server-sent event, until the node ends the stream.
func follow[T any](ctx context.Context, c *client, path string, query url.Values, each func(T) error) error {
	body, err := c.do(ctx, http.MethodGet, c.url(path, query), http.Header{"Accept": {"text/event-stream"}}, nil)
	if err != nil {
		return err
	}
	return eachLine(c, body, "data:", each)
}

// eachLine decodes the JSON in the lines that have a prefix, and closes body.
func eachLine[T any](c *client, body io.ReadCloser, prefix string, each func(T) error) error {
	defer body.Close()
	lines := bufio.NewScanner(body)
	for lines.Buffer(nil, bodyBytesMost); lines.Scan(); {
		line, ok := bytes.CutPrefix(lines.Bytes(), []byte(prefix))
		if !ok {
			continue
		}
		var value T
		if err := json.Unmarshal(line, &value); err != nil {
			return c.errNotANode(err)
		}
		if err := each(value); err != nil {
			return err
		}
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("lost the connection to %s: %w", c.base.Host, err)
	}
	return nil
}
