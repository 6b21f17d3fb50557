// Package node embeds KVFerry in a Go program. It moves the KV cache of a request from the engine that
// computed it (prefill) to the engine that generates from it (decode).
//
// A [Node] is one member of a cluster. An engine is one rank of a model instance, with the memory of its
// cache. A room is the transfer of one request; both sides open it with the same number, in either order.
// The two sides must be on different nodes. This program starts two nodes and moves one room:
//
//	ctx := context.Background()
//	prefill, err := node.StartPrefill(ctx,
//		node.Config{Bind: "127.0.0.1:0"},
//		node.EngineConfig{Model: "llama-3.1-8b"})
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer prefill.Node().Close(ctx)
//
//	decode, err := node.StartDecode(ctx,
//		node.Config{Bind: "127.0.0.1:0", Join: []string{prefill.Node().GossipAddress()}},
//		node.EngineConfig{Model: "llama-3.1-8b"})
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer decode.Node().Close(ctx)
//
//	// If prefill fails, decode returns the reason.
//	go prefill.Transfer(ctx, node.SendRequest{Room: 1, Tokens: 100},
//		func(_ context.Context, cache *node.Source) error {
//			return cache.WriteToken(99, []byte("hello"))
//		})
//	got := make([]byte, 5)
//	_, err = decode.Transfer(ctx, node.ReceiveRequest{Room: 1, Length: 100},
//		func(_ context.Context, cache *node.Cache) error {
//			return cache.ReadToken(99, got)
//		})
//	fmt.Println(string(got), err)
//
// # Engines
//
// [StartPrefill] and [StartDecode] start a node with one engine. For several, call [Start] and then
// [Node.AttachPrefill] or [Node.AttachDecode]. An [EngineConfig] needs only a built-in Model, or a
// Deployment from [ReadDeployment]. By default the node allocates a cache for 1,024 tokens; set Pages for
// more. An instance with several ranks has one engine per Rank. All of them take part in each room of
// their data-parallel group, and must open rooms in the same order.
//
// # Rooms
//
// [Prefill.Transfer] and [Decode.Transfer] take pages, move the cache, wait for the outcome and free the
// pages. Their callbacks reach the bytes through a [Cache]. Many transfers may run concurrently,
// but they open their rooms in no fixed order. [Prefill.Open] and [Decode.Receive] offer the same steps one
// by one, so an instance with several ranks uses those. A program that has its own page allocator sets
// [OwnPages], and calls Transfer with any number of ranks.
//
// # Errors
//
// Transfer returns nil only if the room is complete. Use [errors.Is] to tell the reasons apart:
// [ErrNoCapacity] (try another engine), [ErrExpired] (the other side did not come within 30 s, by default),
// [ErrPeerLost], [ErrNotPaired], and the others listed with [ErrAborted]. To retry a room, raise Attempt
// on both sides or take a new number.
//
// # Contexts
//
// A context limits only the call that it is passed to. A node, engine or room that the call has returned
// outlives the context. If the context ends during the call, the call gives up what it was creating and
// returns an error that matches [context.Cause]. In that case, Start stops its node, and Attach stops its
// engine. Open, Receive and Transfer abort their room. Wait only stops waiting. Drain, Detach and Close
// are not undone.
//
// Close, and Transfer with OwnPages, hand memory back to the caller. Even after the context has ended, they
// first wait until no data moves to or from that memory. If the node cannot ensure that, they return
// [ErrUnfenced]. Close does not wait for the callbacks of Transfer; see [EngineConfig.Memory].
//
// # Actor systems and tests
//
// [Embed] runs a node inside the program's own protoactor system. Package [kvferry/node/nodetest] runs
// clusters in virtual time. docs/go.md shows how to add this module to a program.
package node
