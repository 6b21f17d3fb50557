package ctl

import (
	"cmp"
	"fmt"
	"net"
	"os"

	"github.com/spf13/pflag"

	"kvferry/internal/certs"
)

func (o *options) addTLSFlags(f *pflag.FlagSet) {
	f.StringVar(&o.tls.CAFile, "tls-ca", "", "`file` of the cluster's CA; selects HTTPS (default $KVFERRY_TLS_CA)")
	f.StringVar(&o.tls.CertFile, "tls-cert", "", "`file` of a client certificate (default $KVFERRY_TLS_CERT)")
	f.StringVar(&o.tls.KeyFile, "tls-key", "", "`file` of its private key (default $KVFERRY_TLS_KEY)")
	f.StringVar(&o.tls.ServerName, "tls-name", "", "`name` to verify in the node's certificate (default $KVFERRY_TLS_NAME,\nor else "+certs.NodeName+" or the host of --address)")
}

// secure sets up TLS for a client. If the address has no scheme, any TLS flag or environment variable
// selects HTTPS. The variables do not select HTTPS for a loopback address, because they may name the node's
// own key, which the user cannot read.
func (o *options) secure(c *client, hasScheme bool) (err error) {
	files, none := certs.Files{
		CAFile:     cmp.Or(o.tls.CAFile, os.Getenv("KVFERRY_TLS_CA")),
		CertFile:   cmp.Or(o.tls.CertFile, os.Getenv("KVFERRY_TLS_CERT")),
		KeyFile:    cmp.Or(o.tls.KeyFile, os.Getenv("KVFERRY_TLS_KEY")),
		ServerName: cmp.Or(o.tls.ServerName, os.Getenv("KVFERRY_TLS_NAME")),
	}, certs.Files{}
	host := c.base.Hostname()
	loopback := host == "localhost" || net.ParseIP(host).IsLoopback()
	if !hasScheme && (o.tls != none || files != none && !loopback) {
		c.base.Scheme = "https"
	}
	if c.base.Scheme == "https" {
		c.transport.TLSClientConfig, err = files.HTTPClient(host)
	} else if o.tls != none {
		err = fmt.Errorf("got the address %s, want https:// or host:port", c.base)
	}
	if err != nil {
		return fmt.Errorf("--tls-ca, --tls-cert and --tls-key: %w", err)
	}
	return nil
}
