package node_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/node"
	"kvferry/node/remoting"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// worker is an actor with a decode engine, whose memory and pages are its own.
type worker struct {
	node      *node.Node
	memory    []*node.Memory
	engine    *node.Decode
	ctx       context.Context // of all transfers
	cancel    context.CancelFunc
	transfers sync.WaitGroup
}

func (w *worker) attach() {
	w.ctx, w.cancel = context.WithCancel(context.Background())
	model := must(node.LookupModel("llama-3.1-8b"))
	layout := must(node.NewLayout(node.Deployment{Model: model}, 4))
	for _, size := range layout.Engines[0].RegionBytes {
		w.memory = append(w.memory, must(node.NewMemory("cache", size)))
	}
	w.engine = must(w.node.AttachDecode(w.ctx, node.EngineConfig{Layout: layout, Memory: w.memory, OwnPages: &node.OwnPages{}}))
}

func (w *worker) detach() (err error) {
	w.cancel()
	w.transfers.Wait()
	if w.engine != nil { // attach may have failed
		err = w.engine.Detach(context.Background())
	}
	for _, m := range w.memory {
		err = errors.Join(err, m.Close())
	}
	return err
}

func (w *worker) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		w.attach()
	case *actor.Restarting, *actor.Stopping:
		fmt.Println("detached:", w.detach())
	case node.ReceiveRequest:
		root, sender := c.ActorSystem().Root, c.Sender()
		w.transfers.Go(func() { root.Send(sender, w.generate(m)) })
	case error:
		panic(m)
	}
}

func (w *worker) generate(request node.ReceiveRequest) string {
	text := make([]byte, 5)
	_, err := w.engine.Transfer(w.ctx, request, func(_ context.Context, cache *node.Cache) error { return cache.ReadToken(0, text) })
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// An actor crashes with a request in flight. Its supervisor restarts it with new memory, on the same node.
func Example_supervisedRestart() {
	ctx := context.Background()
	system := remoting.NewSystem(nil)
	defer system.Shutdown()
	remote := must(remoting.Start(system, remoting.Config{Bind: "127.0.0.1:0"}, nil))
	defer remote.Close()
	n := must(node.Start(ctx, node.Config{Bind: "127.0.0.1:0", Embed: node.Embed{System: system, PeerDown: remote.PeerDown}}))
	defer n.Close(ctx)
	pid := system.Root.Spawn(actor.PropsFromProducer(func() actor.Actor { return &worker{node: n} }))
	defer func() { _ = system.Root.StopFuture(pid).Wait() }()

	prefill := must(node.StartPrefill(ctx, node.Config{Bind: "127.0.0.1:0", Join: []string{n.GossipAddress()}},
		node.EngineConfig{Model: "llama-3.1-8b", Pages: 4, OwnPages: &node.OwnPages{}}))
	defer prefill.Node().Close(ctx)

	first := system.Root.RequestFuture(pid, node.ReceiveRequest{Room: 1, Length: 10, Place: node.Place(0)}, time.Minute)
	system.Root.Send(pid, errors.New("a bug"))
	second := system.Root.RequestFuture(pid, node.ReceiveRequest{Room: 2, Length: 10, Place: node.Place(0)}, time.Minute)
	must(prefill.Transfer(ctx, node.SendRequest{Room: 2, Tokens: 10, Place: node.Place(3)},
		func(_ context.Context, cache *node.Source) error { return cache.WriteToken(0, []byte("hello")) }))
	fmt.Println("first:", must(first.Result()))
	fmt.Println("second:", must(second.Result()))
	// Output:
	// detached: <nil>
	// first: context canceled
	// second: hello
	// detached: <nil>
}
