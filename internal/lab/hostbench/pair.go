package hostbench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime/pprof"
	"slices"
	"sync/atomic"
	"time"

	"kvferry/actors"
	"kvferry/internal/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/transport/rdma"
)

// The names of the nodes and their instances. They also label the samples of the profile.
const prefill, decode = "prefill", "decode"

// closeLimit bounds the wait for a node's rooms after a failure.
const closeLimit = 5 * time.Second

// pair is a prefill host and a decode host.
type pair struct {
	prefill, decode host
	rooms           atomic.Uint64
}

type host struct {
	labels   context.Context
	sysfs    string
	node     *node.Node
	ring     *rdma.Memory // set if the ranks share the memory of their rings
	ranks    []*rank
	tables   [atOnce][]kv.PoolTable
	gathered atomic.Uint64 // bytes of the orders that the engines have skipped
}

// labelled is a clock whose timers carry a host's label. All other goroutines of a node inherit it.
type labelled struct {
	actors.RealClock
	labels context.Context
}

func (l labelled) AfterFunc(d time.Duration, f func()) func() {
	return l.RealClock.AfterFunc(d, func() {
		pprof.SetGoroutineLabels(l.labels)
		f()
	})
}

func (p *pair) start(ctx context.Context, c Case) error {
	defer pprof.SetGoroutineLabels(ctx)
	if err := p.prefill.start(ctx, c, prefill, messages.Role_ROLE_PREFILL, nil); err != nil {
		return err
	}
	if err := p.decode.start(ctx, c, decode, messages.Role_ROLE_DECODE, []string{p.prefill.node.GossipAddress()}); err != nil {
		return err
	}
	err := p.request(ctx, 0) // brings up the link, and probes the direct path
	p.prefill.gathered.Store(0)
	return err
}

func (h *host) start(ctx context.Context, c Case, name string, role messages.Role, join []string) (err error) {
	h.labels = pprof.WithLabels(ctx, pprof.Labels(hostLabel, name))
	pprof.SetGoroutineLabels(h.labels)
	layout, err := c.instance()
	if err != nil {
		return err
	}
	if h.sysfs, err = os.MkdirTemp("", "kvferry-bench-host-"); err != nil {
		return err
	}
	if err := writeSysfs(h.sysfs, byte(role)); err != nil {
		return err
	}
	if c.way != direct { // only probes touch a ring, and these cases have none
		if h.ring, err = rdma.NewMemory("ring", slots*slotBytes); err != nil {
			return err
		}
	}
	config := node.Config{Name: name, Bind: "127.0.0.1:0", Join: join, Providers: []string{"verbs"}}
	config.Verbs.Sysfs, config.Embed.Clock = h.sysfs, labelled{labels: h.labels}
	if h.node, err = node.Start(h.labels, config); err != nil {
		return err
	}
	for i := range ranks {
		r := &rank{host: h}
		h.ranks = append(h.ranks, r)
		if err := r.attach(role, name, layout, i, c.way != unexported); err != nil {
			return fmt.Errorf("attach rank %d of %s: %w", i, name, err)
		}
	}
	var pool []uint32
	for _, first := range rand.New(rand.NewPCG(uint64(role), 0)).Perm(poolTokens / int(c.pageTokens) / c.run) {
		for k := range c.run {
			pool = append(pool, uint32(first*c.run+k))
		}
	}
	pages := tokens / int(c.pageTokens)
	for i := range h.tables {
		h.tables[i] = []kv.PoolTable{{PageTable: kv.PageTable{Pages: pool[i*pages:][:pages]}}}
	}
	return nil
}

func (c Case) instance() (*kv.Instance, error) {
	model, err := node.LookupModel(c.model)
	if err != nil {
		return nil, err
	}
	if c.layout == vllm { // vLLM keeps keys and values in one tensor, SGLang in two
		model.Components = slices.Clone(model.Components)
		for i := range model.Components {
			model.Components[i].Tensor = "kv"
		}
	}
	d := kv.Deployment{Model: model, TP: ranks, PP: 1, DP: 1, PageTokens: c.pageTokens, Layout: c.layout}
	layout, reasons := d.Instance(poolTokens / c.pageTokens)
	if len(reasons) > 0 {
		return nil, fmt.Errorf("lay out %s: %v", c.model, reasons)
	}
	return layout, nil
}

// request moves one request between all ranks, with one of the page tables.
func (p *pair) request(ctx context.Context, table int) error {
	room := p.rooms.Add(1)
	handle, ends := engine.Handle(room), make(chan error, 2*ranks)
	pprof.SetGoroutineLabels(p.decode.labels)
	for _, r := range p.decode.ranks {
		r.ends.Store(handle, ends)
		r.engine.Send(engine.Receive{Handle: handle, Room: room, Prefill: engine.Prefill{Instance: prefill}, Length: tokens, Pages: p.decode.tables[table], Limit: roomLimit})
	}
	pprof.SetGoroutineLabels(p.prefill.labels)
	for _, r := range p.prefill.ranks {
		r.ends.Store(handle, ends)
		r.engine.Send(engine.Open{Handle: handle, Room: room, Length: tokens, Limit: roomLimit})
		r.engine.Send(engine.Chunk{Handle: handle, Tokens: tokens, Pages: p.prefill.tables[table], Last: true})
	}
	for range 2 * ranks {
		select {
		case err := <-ends:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

func (p *pair) close() error { return errors.Join(p.decode.close(), p.prefill.close()) }

func (h *host) close() error {
	if h.node != nil {
		ctx, cancel := context.WithTimeout(context.Background(), closeLimit)
		defer cancel()
		if err := h.node.Close(ctx); err != nil { // the node may still use the memory
			return errors.Join(err, os.RemoveAll(h.sysfs))
		}
	}
	errs := []error{os.RemoveAll(h.sysfs)}
	for _, r := range h.ranks {
		errs = append(errs, r.close())
	}
	if h.ring != nil {
		errs = append(errs, h.ring.Close())
	}
	return errors.Join(errs...)
}
