// This program runs a driven node in its own actor system. It builds with this source and with the last release.
package main

import (
	"context"
	"log"
	"net/netip"
	"os"

	"github.com/hashicorp/memberlist"
	"github.com/spf13/pflag"
	"go.uber.org/zap"

	"kvferry/cmd/cli/settings"
	"kvferry/cmd/lab/agent"
	"kvferry/node"
	"kvferry/node/remoting"
)

func main() {
	flags := pflag.NewFlagSet("embedded", pflag.ExitOnError)
	settings.AddFlags(flags)
	flags.Bool("drive", true, "")
	secured := flags.Bool("remoting-tls", false, "")
	ownGossip := flags.Bool("own-gossip", false, "")
	check(flags.Parse(os.Args[1:]))
	config, err := settings.Load(flags, nil).Config()
	check(err)
	config.Log, err = zap.NewProduction()
	check(err)

	bind := netip.MustParseAddrPort(config.Bind)
	own := remoting.Config{Bind: "127.0.0.1:0"}
	if *secured {
		own.TLS = config.Certificates
	}
	config.Embed.System = remoting.NewSystem(nil)
	remote, err := remoting.Start(config.Embed.System, own, nil)
	check(err)
	config.Embed.PeerDown = remote.PeerDown
	if *ownGossip {
		config.Embed.Gossip, err = memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{bind.Addr().String()}, Logger: log.Default()})
		check(err)
	}
	n, err := node.Start(context.Background(), config)
	check(err)
	check(agent.Serve(context.Background(), agent.NodeHost{Node: n}, nil, os.Stdin, os.Stdout, config.Log))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
