// Command embedded is a Go program that embeds a node with an ordinary logger. Unlike the log of "kvferry run", that
// one waits for as long as stderr is not read. The arguments are name, bind, HTTP address, engine socket and join.
package main

import (
	"context"
	"log"
	"os"

	"go.uber.org/zap"

	"kvferry/node"
)

func main() {
	a := os.Args[1:]
	n, err := node.Start(context.Background(), node.Config{
		Name: a[0], Bind: a[1], HTTP: a[2], EngineSocket: a[3], Join: a[4:], Log: zap.Must(zap.NewProduction()),
	})
	if err != nil {
		log.Fatal(err)
	}
	<-n.Done()
}
