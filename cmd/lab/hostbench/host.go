package hostbench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime/pprof"
	"sync/atomic"
	"time"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/pairing/paths"
)

// closeLimit bounds the wait for a node's rooms after a failure.
const closeLimit = 5 * time.Second

// host is a node and its ranks.
type host struct {
	pair   *Pair
	name   string
	role   messages.Role
	labels context.Context
	sysfs  string
	node   *node.Node
	layout *kv.Instance
	ranks  []*rank
	pages  []uint32 // each client has an equal share
	queued []uint32 // the rest of the pool; each queued request has an equal share

	bytes                  atomic.Uint64 // of complete rooms
	ringBytes, outboxBytes atomic.Uint64 // of the orders that the engines have skipped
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

func (h *host) start(ctx context.Context, d kv.Deployment, join ...string) (err error) {
	h.labels = pprof.WithLabels(ctx, pprof.Labels(hostLabel, h.name))
	pprof.SetGoroutineLabels(h.labels)
	if h.layout, err = layOut(d, h.pair.of.Queued); err != nil {
		return err
	}
	pool := h.pair.of.Pages.order(poolPages(&d)+queuePages(&d, h.pair.of.Queued), rand.New(rand.NewPCG(uint64(h.role), 0)))
	h.pages, h.queued = pool[:poolPages(&d)], pool[poolPages(&d):]
	if h.sysfs, err = os.MkdirTemp("", "kvferry-bench-host-"); err != nil {
		return err
	}
	if err := writeSysfs(h.sysfs, byte(h.role)); err != nil {
		return err
	}
	// A node has all providers by default, and pays for those that a link does not use.
	config := node.Config{Name: h.name, Bind: "127.0.0.1:0", Join: join, Providers: []string{"verbs", "shm", "tcp"}}
	config.Verbs.Sysfs = h.sysfs
	config.Embed.Clock = labelled{labels: h.labels}
	if h.pair.of.Path == paths.Peer { // between hosts, NVLink has this name
		config.Paths = []string{string(paths.Ring), string(paths.Fabric)}
	}
	if h.node, err = node.Start(h.labels, config); err != nil {
		return err
	}
	for gpu := range h.layout.Engines {
		r := &rank{host: h, gpu: gpu}
		h.ranks = append(h.ranks, r)
		if err := r.attach(); err != nil {
			return fmt.Errorf("attach rank %d of %s: %w", gpu, h.name, err)
		}
	}
	return nil
}

// width returns how many ranks a request has.
func (h *host) width() int { return len(h.ranks) / h.layout.DP }

// ranksFor returns the ranks that have a room's request.
func (h *host) ranksFor(room uint64) []*rank {
	dp := int(room) % h.layout.DP
	return h.ranks[dp*h.width():][:h.width()]
}

func (h *host) promptOf(client int, length uint64) prompt {
	return prompt{length: length, pages: h.pages[len(h.pages)/h.pair.of.AtOnce*client:], slot: uint32(client)}
}

func (h *host) queuedPrompt(place int) prompt {
	return prompt{length: QueuedTokens, pages: h.queued[len(h.queued)/h.pair.of.Queued*place:], slot: stateSlots + uint32(place)}
}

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
	return errors.Join(errs...)
}
