package node_test

import (
	"context"
	"fmt"
	"log"

	"kvferry/node"
)

// Two nodes in one program move the cache of one request.
func Example() {
	ctx := context.Background()
	prefill, err := node.StartPrefill(ctx,
		node.Config{Bind: "127.0.0.1:0"},
		node.EngineConfig{Model: "llama-3.1-8b"})
	if err != nil {
		log.Fatal(err)
	}
	defer prefill.Node().Close(ctx)

	decode, err := node.StartDecode(ctx,
		node.Config{Bind: "127.0.0.1:0", Join: []string{prefill.Node().GossipAddress()}},
		node.EngineConfig{Model: "llama-3.1-8b"})
	if err != nil {
		log.Fatal(err)
	}
	defer decode.Node().Close(ctx)

	// If prefill fails, decode returns the reason.
	go prefill.Transfer(ctx, node.SendRequest{Room: 1, Tokens: 100},
		func(_ context.Context, cache *node.Source) error {
			return cache.WriteToken(99, []byte("hello"))
		})
	got := make([]byte, 5)
	_, err = decode.Transfer(ctx, node.ReceiveRequest{Room: 1, Length: 100},
		func(_ context.Context, cache *node.Cache) error {
			return cache.ReadToken(99, got)
		})
	fmt.Println(string(got), err)
	// Output: hello <nil>
}
