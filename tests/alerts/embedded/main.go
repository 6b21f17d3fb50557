// Command embedded is a Go program that embeds a node with an ordinary logger. Unlike the log of "kvferry run", that
// one waits for as long as stderr is not read. The arguments are name, bind, HTTP address, engine socket and join.
package main

import (
	"context"
	"flag"
	"log"

	"go.uber.org/zap"

	"kvferry/node"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/tcp"
)

// card is a provider that has the name of RDMA.
type card struct{ rdma.Provider }

func (card) Name() string { return "verbs" }

func listen(address string) rdma.Provider {
	p, err := tcp.Listen(tcp.Config{Bind: address})
	if err != nil {
		log.Fatal(err)
	}
	return p
}

func main() {
	cardAt := flag.String("card", "", "the address of a stand-in for RDMA")
	flag.Parse()
	a := flag.Args()
	config := node.Config{Name: a[0], Bind: a[1], HTTP: a[2], EngineSocket: a[3], Join: a[4:], Log: zap.Must(zap.NewProduction())}
	if *cardAt != "" {
		config.Embed.Providers = []rdma.Provider{card{listen(*cardAt)}, listen("127.0.0.1:0")}
	}
	n, err := node.Start(context.Background(), config)
	if err != nil {
		log.Fatal(err)
	}
	<-n.Done()
}
