package security

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"kvferry/cmd/cli/settings"
	"kvferry/internal/certs"
	"kvferry/node"
)

// withFlags configures a node with the flags that begin with prefix.
func (f *fixture) withFlags(prefix string, path func(content []byte) string, ca []byte, p certs.Pair, more ...string) (node.Config, error) {
	flags := pflag.NewFlagSet("run", pflag.ContinueOnError)
	settings.AddFlags(flags)
	f.check(flags.Parse(append(more, "--bind", "127.0.0.1:0", prefix+"-ca", path(ca), prefix+"-cert", path(p.Cert), prefix+"-key", path(p.Key))))
	return settings.Load(flags, nil).Config()
}

func (f *fixture) file(content []byte) string {
	path := filepath.Join(f.TempDir(), "pem")
	f.check(os.WriteFile(path, content, 0o600))
	return path
}

func (f *fixture) pipe(content []byte) string {
	r, w, err := os.Pipe()
	f.check(err)
	f.Cleanup(func() { r.Close() })
	defer w.Close()
	_, err = w.Write(content)
	f.check(err)
	return fmt.Sprint("/dev/fd/", r.Fd())
}

func TestActorsFlagsAcceptFilesThatTLSFlagsRefuse(t *testing.T) {
	f, end := newFixture(t), time.Now().Add(time.Hour)
	must := func(p certs.Pair, err error) certs.Pair { f.check(err); return p }
	caA, caB := must(certs.NewCA(end)), must(certs.NewCA(end))
	a, b := must(certs.Issue(caA, certs.Request{NotAfter: end})), must(certs.Issue(caB, certs.Request{NotAfter: end}))
	config := func(name string, path func([]byte) string, ca []byte, p certs.Pair, serverName string) node.Config {
		if _, err := f.withFlags("--tls", path, ca, p, "--tls-name", serverName); err == nil {
			t.Errorf("%s: the --tls flags accept the files", name)
		}
		c, err := f.withFlags("--actors", path, ca, p, "--actors-name", serverName, "--name", name)
		f.check(err)
		return c
	}
	f.pair(config("a", f.file, caB.Cert, a, ""), config("b", f.file, caA.Cert, b, "")) // each lists only the other's CA
	f.healthy()
	f.start(config("peers-name", f.file, caA.Cert, a, "peer"))
	f.start(config("truncated", f.file, slices.Concat(caA.Cert, caB.Cert[:200]), a, ""))
	f.start(config("expired", f.file, caA.Cert, must(certs.Issue(caA, certs.Request{NotAfter: time.Now().Add(-time.Minute)})), ""))
	f.start(config("pipes", f.pipe, caA.Cert, a, ""))
}
