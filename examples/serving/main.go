// Serving is a small disaggregated serving stack that embeds KVFerry. It needs no GPU:
//
//	go run ./examples/serving
//
// Open the address that it prints, or send requests from a shell:
//
//	curl 127.0.0.1:8080/generate -d 'prompt=the ferry carries the cache across'
//	curl 127.0.0.1:8080/generate -d 'prompt=the ferry carries the cache across' -d crash=prefill
//
// The router, two prefill workers and two decode workers are actors of this program. Each worker embeds a
// node, as it would on a machine of its own, and the caches travel between them by TCP. Decode never gets
// the prompt: it computes the answer from the cache alone.
//
// A worker has one rank by default. The two roles may differ in tensor parallelism, for either kind of cache:
//
//	go run ./examples/serving -model mha -prefill-tp 4 -decode-tp 2
//	go run ./examples/serving -model mla -prefill-tp 2 -decode-tp 4
//
// Read the files in this order:
//
//   - worker.go starts the nodes and transfers the caches.
//   - rank.go opens the rooms of each rank in order.
//   - router.go assigns requests, retries them and replaces crashed workers.
//   - model.go stands in for a language model.
//   - http.go and page.html are the front end.
//
// To run a node's own actors in your actor system as well, see [node.Embed].
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/node"
)

func main() {
	address := flag.String("http", "127.0.0.1:8080", "host:port of the page and the API")
	var s shape
	flag.StringVar(&s.model, "model", "mha", "kind of KV cache: mha (keys and values for each head) or mla (one latent vector)")
	flag.IntVar(&s.prefillTP, "prefill-tp", 1, "tensor-parallel ranks of a prefill worker")
	flag.IntVar(&s.decodeTP, "decode-tp", 1, "tensor-parallel ranks of a decode worker")
	flag.Parse()
	layouts, err := s.layouts(poolPages)
	if err != nil {
		log.Fatal(err)
	}
	listener, err := net.Listen("tcp", *address)
	if err != nil {
		log.Fatalf("%v; choose another address with -http", err)
	}
	fmt.Printf("Open http://%s/ (Ctrl-C stops)\n", listener.Addr())
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, listener, layouts); err != nil {
		log.Fatal(err)
	}
}

// run serves until ctx ends.
func run(ctx context.Context, listener net.Listener, layouts layouts) error {
	// Workers come and go, so they find each other through a node that has no engine.
	seed, err := node.Start(ctx, nodeConfig("router"))
	if err != nil {
		return err
	}
	defer seed.Close(ctx)

	root := actor.NewActorSystem().Root
	router := root.Spawn(routerProps(seed.GossipAddress(), layouts))
	defer func() { _ = root.StopFuture(router).Wait() }() // also stops the workers

	server := &http.Server{Handler: frontEnd{root, router}.handler(), ReadTimeout: requestTimeout}
	context.AfterFunc(ctx, func() { server.Close() })
	if err := server.Serve(listener); err != http.ErrServerClosed {
		return err
	}
	return nil
}
