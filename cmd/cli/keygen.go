package cli

import (
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"al.essio.dev/pkg/shellescape"
	"github.com/spf13/cobra"

	"kvferry/cluster"
	"kvferry/internal/certs"
	"kvferry/internal/smallfile"
)

// caDays is the lifetime of a CA. It is long because replacing a CA takes three passes over all nodes.
const caDays = 3650

// The names of certificate files are those in a Kubernetes TLS secret.
const (
	caCertFile, caKeyFile = "ca.crt", "ca.key"
	certFile, keyFile     = "tls.crt", "tls.key"
	gossipKeyFile         = "gossip.key"
)

var dnsName = regexp.MustCompile(`^(\*\.)?[\w-]+(\.[\w-]+)*$`)

type keygen struct {
	dir                   string
	nodes, clients, hosts []string
	days                  int
}

// newFile is a file that keygen will create.
type newFile struct {
	path    string
	content []byte
}

func newKeygenCommand() *cobra.Command {
	var k keygen
	c := &cobra.Command{
		Use:   "keygen DIRECTORY",
		Short: "Make a cluster's CA, certificates and gossip key",
		Long: `Keygen makes a CA and a gossip key in DIRECTORY. Each node and each client gets its own
subdirectory, with all the files that it needs. If DIRECTORY already has a CA, keygen uses it,
so you can add nodes and clients later. It never overwrites a file.

A node's certificate works at any address, and several nodes may share one. A client's
certificate only lets commands, routers and Prometheus read a node's HTTP API from another host.
Without --node and --client, keygen makes one of each, named node and client.`,
		Example: `  kvferry keygen keys
  kvferry keygen keys --node prefill-0,decode-0 --client prometheus
  kvferry keygen keys --node decode-1 --host decode-1.example.com`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 || args[0] == "" {
				return fmt.Errorf(`got the arguments %q, want one directory, as in "kvferry keygen keys"`, args)
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			k.dir = args[0]
			if len(k.nodes)+len(k.clients) == 0 {
				k.nodes, k.clients = []string{"node"}, []string{"client"}
			}
			return k.run(c.OutOrStdout())
		},
	}
	f := c.Flags()
	f.StringSliceVar(&k.nodes, "node", nil, "`names` of the node certificates to make")
	f.StringSliceVar(&k.clients, "client", nil, "`names` of the client certificates to make")
	f.StringSliceVar(&k.hosts, "host", nil, "DNS `names` and IP addresses to add to the node certificates, for browsers and curl")
	f.IntVar(&k.days, "days", 365, "how long the certificates are valid, at most as long as the CA")
	return c
}

func (k keygen) path(names ...string) string { return filepath.Join(k.dir, filepath.Join(names...)) }

func (k keygen) run(w io.Writer) error {
	if err := k.check(); err != nil {
		return err
	}
	ca, gossip, files, err := k.secrets()
	if err != nil {
		return err
	}
	for _, name := range slices.Concat(k.nodes, k.clients) {
		r := certs.Request{Name: name, Client: slices.Contains(k.clients, name), NotAfter: time.Now().AddDate(0, 0, k.days)}
		if !r.Client {
			r.Hosts = append([]string{"localhost", "127.0.0.1", "::1"}, k.hosts...)
			files = append(files, newFile{k.path(name, gossipKeyFile), gossip})
		}
		pair, err := certs.Issue(ca, r)
		if err != nil {
			return fmt.Errorf("%s: %w", k.dir, err)
		}
		files = append(files, newFile{k.path(name, caCertFile), ca.Cert}, newFile{k.path(name, certFile), pair.Cert}, newFile{k.path(name, keyFile), pair.Key})
	}
	if err := createAll(files); err != nil {
		return err
	}
	_, err = io.WriteString(w, k.nextSteps())
	return err
}

func (k keygen) check() error {
	err := inRange("days", k.days, 1, caDays)
	taken := []string{".", "..", caCertFile, caKeyFile, gossipKeyFile}
	for _, name := range slices.Concat(k.nodes, k.clients) {
		err = cmp.Or(err, cluster.CheckName("--node or --client", name), require(!slices.Contains(taken, name), "node or --client", name, "a name that is not in use"))
		taken = append(taken, name)
	}
	for _, host := range k.hosts {
		err = cmp.Or(err, require(net.ParseIP(host) != nil || dnsName.MatchString(host), "host", host, "a DNS name or an IP address, without a port"))
	}
	return err
}

// secrets returns the directory's CA and gossip key. If the directory has no CA, secrets makes one, and also
// a gossip key if that is missing. files lists what it has made, for the caller to write.
func (k keygen) secrets() (ca certs.Pair, gossip []byte, files []newFile, err error) {
	cert, certErr := smallfile.Read(k.path(caCertFile))
	key, keyErr := smallfile.Read(k.path(caKeyFile))
	gossip, err = smallfile.Read(k.path(gossipKeyFile))
	isNew := errors.Is(certErr, fs.ErrNotExist) && errors.Is(keyErr, fs.ErrNotExist)
	// A new CA does not replace an existing gossip key, because a cluster that uses the key may add TLS later.
	if isNew && errors.Is(err, fs.ErrNotExist) {
		secret := make([]byte, 32)
		rand.Read(secret) // never fails: crypto/rand stops the program instead
		gossip, err = []byte(base64.StdEncoding.EncodeToString(secret)+"\n"), nil
		files = append(files, newFile{k.path(gossipKeyFile), gossip})
	}
	if isNew && err == nil {
		ca, err = certs.NewCA(time.Now().AddDate(0, 0, caDays))
		return ca, gossip, append(files, newFile{k.path(caCertFile), ca.Cert}, newFile{k.path(caKeyFile), ca.Key}), err
	}
	if err = cmp.Or(err, certErr, keyErr); err != nil {
		err = fmt.Errorf("%w; want a new directory, or one with %s, %s and %s", err, caCertFile, caKeyFile, gossipKeyFile)
	}
	return certs.Pair{Cert: cert, Key: key}, gossip, nil, err
}

// createAll creates all files, or none.
func createAll(files []newFile) error {
	for i, f := range files {
		if err := f.create(); err != nil {
			for _, created := range files[:i] {
				err = errors.Join(err, os.Remove(created.path))
			}
			return err
		}
	}
	return nil
}

func (f newFile) create() error {
	if err := os.MkdirAll(filepath.Dir(f.path), 0o700); err != nil {
		return err
	}
	mode := fs.FileMode(0o600)
	if filepath.Ext(f.path) == ".crt" {
		mode = 0o644
	}
	file, err := os.OpenFile(f.path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s exists, and keygen never overwrites: give --node or --client a new name, or move %s away", f.path, filepath.Dir(f.path))
	} else if err != nil {
		return err
	}
	_, err = file.Write(f.content)
	if err = errors.Join(err, file.Close()); err != nil {
		return errors.Join(err, os.Remove(f.path))
	}
	return nil
}

// word returns a path as one word of a shell, which no command takes for a flag.
func (k keygen) word(names ...string) string {
	path := k.path(names...)
	if strings.HasPrefix(path, "-") {
		path = "./" + path
	}
	return shellescape.Quote(path)
}

func (k keygen) nextSteps() string {
	flags := func(name string) string {
		return fmt.Sprintf("--tls-ca %s --tls-cert %s --tls-key %s", k.word(name, caCertFile), k.word(name, certFile), k.word(name, keyFile))
	}
	var b strings.Builder
	for _, name := range k.nodes {
		fmt.Fprintf(&b, "Copy %s to a node, and start it with your other flags:\n  kvferry run %s --gossip-key-file %s\n\n", k.path(name), flags(name), k.word(name, gossipKeyFile))
	}
	for _, name := range k.clients {
		fmt.Fprintf(&b, "Use %s to read a node's --http address from another host:\n  kvferry members --address HOST:7950 %s\n\n", k.path(name), flags(name))
	}
	fmt.Fprintf(&b, "Keep %s secret and off the nodes. It is needed only for more certificates:\n  kvferry keygen %s --node NAME\n", k.path(caKeyFile), k.word())
	return b.String()
}
