// Package clusterbench implements "kvferry bench cluster". It starts many nodes as processes on the
// loopback interface, and measures their start and what they cost when idle.
package clusterbench

import (
	"context"
	"fmt"
	"os"
	"time"

	"kvferry/actors"
	"kvferry/internal/hostmem"
	"kvferry/internal/kernel"
	"kvferry/kv"
	"kvferry/kv/kvfile"
)

const (
	// Model and PageTokens describe the caches of the engines. A real model gives catalogs a realistic size.
	Model      = "llama-3.1-8b"
	PageTokens = 16

	// poolRooms is the size of a pool in rooms. A room keeps its pages briefly after it ends.
	poolRooms = 2

	// nodeBytes is the memory to allow for each node, in addition to its pool.
	nodeBytes = 60e6

	// pairsTimed is how many pairs transfer rooms, enough for a median.
	pairsTimed = 8

	// sampleEvery is the interval at which file descriptors are counted. A connection stays open for at
	// least 2s, so the samples do not miss it.
	sampleEvery = 250 * time.Millisecond

	// leaveWait is how long a node may take to leave for a restart. Then it is killed, as a service
	// manager would do.
	leaveWait = 30 * time.Second
)

// Config describes the measurement of one cluster.
type Config struct {
	Program string   // the path of kvferry
	Flags   []string // additional flags of "kvferry run"
	Logs    string   // if set, a directory for the logs of the nodes

	Nodes   int
	Engines bool   // half of the nodes get a prefill engine, and half a decode engine
	Ranks   int    // engines per instance; Nodes is a multiple of twice this
	Tokens  uint64 // per room
	Restart bool   // at the end, restart half of the nodes

	Timeout time.Duration // for the start, the restart and each room
	Settle  time.Duration // between the start and the idle period
	Idle    time.Duration

	// If UsedBefore is not zero, the pairs first transfer untimed rooms. They then pause for UsedBefore, and
	// transfer the timed rooms.
	UsedBefore time.Duration

	Progress func(step string)
}

// pages returns the size of each pool.
func (c *Config) pages() uint32 {
	return uint32(poolRooms * ((c.Tokens + PageTokens - 1) / PageTokens))
}

// deployment returns the shape of all instances. It fails if the cluster does not fit into free memory, or cannot be measured.
func (c *Config) deployment() (*kv.Deployment, error) {
	if !kernel.IsLinux { // the measurements come from /proc
		return nil, kernel.ErrNotLinux
	}
	model, err := kvfile.Model(Model)
	if err != nil {
		return nil, err
	}
	each := uint64(nodeBytes)
	if c.Engines {
		each += uint64(model.TokenBytes()) * PageTokens * uint64(c.pages()) / uint64(c.Ranks)
	}
	d := &kv.Deployment{
		Model: model, TP: c.Ranks, PP: 1, DP: 1, PageTokens: PageTokens, Layout: kv.NHD,
		MetaRows: poolRooms, MetaRowBytes: actors.MetaHeader,
	}
	return d, hostmem.Fits(os.DirFS("/"), uint64(c.Nodes)*each)
}

// Measure starts a cluster, measures it and ends its processes.
func Measure(ctx context.Context, config Config) (Row, error) {
	row := Row{Nodes: config.Nodes}
	c, err := newCluster(config)
	if err != nil {
		return row, err
	}
	defer c.kill()
	if c.Engines {
		row.Engines = c.Nodes
	}
	for _, step := range []struct {
		name   string
		wanted bool
		run    func(context.Context, *Row) error
	}{
		{"starting", true, c.measureStart},
		{"idling", true, c.measureIdle},
		{"using the pairs, and pausing", c.Engines && c.UsedBefore > 0, c.usePairs},
		{"transferring rooms", c.Engines, c.measureRooms},
		{"restarting half", c.Restart, c.measureRestart},
	} {
		if !step.wanted {
			continue
		}
		name := fmt.Sprintf("%d nodes, %d engines: %s", row.Nodes, row.Engines, step.name)
		c.Progress(name)
		if err := step.run(ctx, &row); err != nil {
			return row, fmt.Errorf("%s: %w", name, err)
		}
	}
	row.LinksLost, row.Warnings = int(c.logged.linksLost.Load()), int(c.logged.warnings.Load())
	return row, nil
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
