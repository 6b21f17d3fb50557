package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"kvferry/cmd/lab/bench"
	"kvferry/cmd/lab/plot"
	"kvferry/internal/hostmem"
	"kvferry/internal/report"
)

// blockFlags holds the flags of bench limits and bench transport.
type blockFlags struct {
	benchFlags
	blocks      string
	connections int

	// bench transport only
	provider string
	batch    int
	rows     string
	tls      bool
}

func (f *blockFlags) add(c *cobra.Command, seconds float64) {
	f.benchFlags.add(c, seconds)
	f.addPoolAndPlot(c)
	c.Flags().IntVar(&f.connections, "connections", benchConnections, "number of TCP connections, or of queue pairs for verbs")
	c.Flag("output").Usage = "text, or json with one line per block size"
}

func newBenchLimitsCommand() *cobra.Command {
	var f blockFlags
	c := &cobra.Command{
		Use:   "limits",
		Short: "Measure the copy and TCP limits of this machine",
		Long: `Limits measures how fast this machine moves blocks of each size without KVFerry.

Copies with one thread:
  IN ORDER     consecutive blocks, by the fastest method
  COPY()       scattered blocks, with Go's copy
  AHEAD        the same, prefetching the next block
  PAST CACHES  the same, also bypassing the CPU caches
  COPY         the best of the previous three

The raw loop (writev and readv between two processes on loopback, one ack per 8 MiB):
  TCP          blocks scattered on both sides
  FROM         blocks scattered only at the sender
  TO           blocks scattered only at the receiver

SIZE is a number of bytes, optionally followed by KiB, MiB or GiB.`,
		Example: `  kvferry bench limits
  kvferry bench limits --blocks 4KiB,64KiB --seconds 1 --plot limits.svg`,
		Args: cobra.NoArgs,
		RunE: interruptible(f.runLimits),
	}
	c.Flags().StringVar(&f.blocks, "blocks", "512,1KiB,2KiB,4KiB,16KiB,64KiB,256KiB,1MiB", "block sizes (SIZE,SIZE,...)")
	f.add(c, 0.3)
	return c
}

func newBenchTransportCommand() *cobra.Command {
	var f blockFlags
	c := &cobra.Command{
		Use:   "transport",
		Short: "Measure a transport against this machine's limit",
		Long: `Transport writes blocks from the pool of one process to the pool of another as fast as the
provider accepts them, and then verifies a sample. Each write is a batch of blocks. Several
writes are always in flight, and the pools are much larger than the CPU caches.

The limit for tcp is the raw loop: writev and readv of the same blocks over the same number of
connections, with one ack per batch and no checks. The limit for the other providers is the
fastest single-threaded copy, which an RDMA device may exceed. mem runs in one process. verbs
connects this host's ports to each other; "kvferry doctor" lists them.

--rows strided imitates a transfer between different TP sizes. Blocks are adjacent at the
sender, and fill every second row of a 64 KiB page at the receiver. Scattered blocks of 64 KiB
are then measured for comparison.

--tls also measures tcp with mutual TLS 1.3, in the same rounds and between the same pools. It
makes its own temporary certificates.

SIZE is a number of bytes, optionally followed by KiB, MiB or GiB.

Exit codes: 0 on success; 1 on an error or wrong bytes.`,
		Example: `  kvferry bench transport --provider tcp --block 64KiB --batch 128
  kvferry bench transport --provider tcp --tls
  kvferry bench transport --provider shm --block 2KiB,4KiB,64KiB,1MiB --plot shm.svg
  kvferry bench transport --provider tcp --rows strided --block 512,2KiB -o json`,
		Args: cobra.NoArgs,
		RunE: interruptible(f.runTransport),
	}
	c.Flags().StringVar(&f.provider, "provider", "tcp", "data transport: tcp, shm, mem or verbs")
	c.Flags().StringVar(&f.blocks, "block", "64KiB", "block sizes (SIZE,SIZE,...)")
	c.Flags().IntVar(&f.batch, "batch", 0, fmt.Sprintf("blocks per write (default: enough for %s)", report.Bytes(bench.BatchBytes)))
	c.Flags().StringVar(&f.rows, "rows", string(bench.Scattered), "arrangement of the blocks: scattered or strided")
	c.Flags().BoolVar(&f.tls, "tls", false, "measure tcp with TLS beside plain tcp")
	f.add(c, 1)
	return c
}

// read validates the flags and converts them. blocksFlag names the flag with the block sizes.
func (f *blockFlags) read(blocksFlag string) (c bench.TransportConfig, err error) {
	c = bench.TransportConfig{Provider: f.provider, Batch: f.batch, TLS: f.tls, Rows: cmp.Or(bench.Rows(f.rows), bench.Scattered)}
	c.Config, err = f.config()
	c.Connections = f.connections
	free, freeErr := hostmem.Free(hostmem.Host)
	if err := cmp.Or(err, freeErr, inRange("connections", f.connections, 1, benchConnectionsMax),
		require(c.Pool <= free/benchPools, "pool", report.Bytes(c.Pool), "at most %s: %d pools must fit into %s of free memory",
			report.Bytes(free/benchPools), benchPools, report.Bytes(free))); err != nil {
		return c, err
	}
	for text := range strings.SplitSeq(f.blocks, ",") {
		block, err := parseSize(blocksFlag, text)
		if err != nil {
			return c, err
		}
		if slices.Contains(c.Blocks, block) {
			return c, fmt.Errorf("--%s has %s twice", blocksFlag, report.Bytes(block))
		}
		c.Blocks = append(c.Blocks, block)
	}
	err = c.Check()
	if e, ok := errors.AsType[*bench.FieldError](err); ok {
		err = fmt.Errorf("--%s is %d, want %s", strings.Replace(e.Field, "block", blocksFlag, 1), e.Got, e.Want)
	}
	return c, err
}

func (f *blockFlags) runLimits(ctx context.Context, c *cobra.Command) error {
	config, err := f.read("blocks")
	if err != nil {
		return err
	}
	const measurements = 9 // 3 copy methods x 2 block arrangements, plus 3 raw loops
	if err := f.begin(c, measurements*len(config.Blocks)); err != nil {
		return err
	}
	results, err := bench.MeasureLimits(ctx, bench.LimitsConfig{Config: config.Config, Blocks: config.Blocks})
	if err != nil {
		return err
	}
	connections, rate := report.Count(f.connections, "connection"), report.Digits
	out := blockReport{
		title:  "GB/s of one thread, and of the raw loop over " + connections,
		table:  report.Table{{"BLOCK", "IN ORDER", "COPY()", "AHEAD", "PAST CACHES", "COPY", "TCP", "FROM", "TO", "TCP CPU S/GB"}},
		series: []plot.Series{{Name: "copy in order, 1 thread"}, {Name: "copy scattered, 1 thread"}, {Name: "raw TCP loop, scattered, " + connections}},
	}
	for _, r := range results {
		out.othersCores = max(out.othersCores, r.OthersCores)
		out.table.Add(report.Bytes(r.Block), rate(r.Contiguous), rate(r.Copy), rate(r.Prefetch), rate(r.Stream), rate(r.CopyLimit),
			rate(r.TCPLimit), rate(r.TCPGathered), rate(r.TCPSpread), fmt.Sprintf("%.3f", r.TCPCPUPerGB))
		out.series[0].Add(r.Block, r.Contiguous)
		out.series[1].Add(r.Block, r.CopyLimit)
		out.series[2].Add(r.Block, r.TCPLimit)
	}
	return f.print(c, jsonLines(results...), out)
}

func (f *blockFlags) runTransport(ctx context.Context, c *cobra.Command) error {
	config, err := f.read("block")
	if err := cmp.Or(oneOf("provider", f.provider, bench.Providers...), inThisBuild(f.provider),
		oneOf("rows", f.rows, string(bench.Scattered), string(bench.Strided)),
		require(!f.tls || f.provider == "tcp", "provider", f.provider, "tcp with --tls"),
		require(f.batch >= 1 || !c.Flags().Changed("batch"), "batch", f.batch, "at least 1"), err); err != nil {
		return err
	}
	measurements, limit, setup := 4, "best copy, 1 thread", "2 processes" // 4 measurements: the provider and 3 copy methods
	switch f.provider {
	case "tcp":
		measurements, limit, setup = 2, "raw loop", report.Count(f.connections, "connection")+", "+setup
	case "mem":
		setup = "both sides in one process"
	}
	out := blockReport{
		title: fmt.Sprintf("%s, %s rows, %s", f.provider, f.rows, setup), note: ", bars from minimum to maximum",
		table:  report.Table{{"BLOCK", "BATCH", "GB/S", "LIMIT", "FRACTION", "CPU S/GB", "LIMIT CPU S/GB", "LIMIT IS"}},
		series: []plot.Series{{Name: f.provider}, {Name: "limit: " + limit, Dashed: true}},
	}
	if config.Rows == bench.Strided {
		measurements++
		out.table[0] = append(out.table[0], "64 KIB GB/S", "OF 64 KIB")
		out.series = append(out.series, plot.Series{Name: f.provider + ", scattered blocks of 64 KiB", Dashed: true})
	}
	if f.tls {
		measurements++
		out.table[0] = append(out.table[0], "TLS GB/S", "OF PLAIN", "TLS CPU S/GB")
		out.series = append(out.series, plot.Series{Name: "tcp with TLS"})
	}
	if err := f.begin(c, measurements*len(config.Blocks)); err != nil {
		return err
	}
	results, err := bench.MeasureTransport(ctx, config)
	if err != nil {
		return err
	}
	for _, r := range results {
		out.othersCores = max(out.othersCores, r.OthersCores)
		cells := []any{report.Bytes(r.Block), r.Batch, report.Digits(r.GBPerS), report.Digits(r.LimitGBPerS),
			fmt.Sprintf("%.2f", r.Fraction), fmt.Sprintf("%.3f", r.CPUPerGB), fmt.Sprintf("%.3f", r.LimitCPUPerGB), r.Limit}
		out.series[0].Add(r.Block, r.GBPerS, report.Each(r.Rounds, func(r bench.Round) float64 { return r.GBPerS })...)
		out.series[1].Add(r.Block, r.LimitGBPerS, report.Each(r.Rounds, func(r bench.Round) float64 { return r.LimitGBPerS })...)
		if r.Rows == bench.Strided {
			cells = append(cells, report.Digits(r.GBPerS64K), fmt.Sprintf("%.2f", r.FractionOf64K))
			out.series[2].Add(r.Block, r.GBPerS64K, report.Each(r.Rounds, func(r bench.Round) float64 { return r.GBPerS64K })...)
		}
		if f.tls {
			cells = append(cells, report.Digits(r.TLSGBPerS), fmt.Sprintf("%.2f", r.TLSFraction), fmt.Sprintf("%.3f", r.TLSCPUPerGB))
			out.series[len(out.series)-1].Add(r.Block, r.TLSGBPerS, report.Each(r.Rounds, func(r bench.Round) float64 { return r.TLSGBPerS })...)
		}
		out.table.Add(cells...)
	}
	return f.print(c, jsonLines(results...), out)
}

// blockReport is the throughput by block size, as a table and as the lines of a chart.
type blockReport struct {
	title, note string
	table       report.Table
	series      []plot.Series
	othersCores float64 // the highest load from other processes
}

// othersCoresMax is the load from other processes above which the figures get a warning.
const othersCoresMax = 0.2

func (f *blockFlags) print(c *cobra.Command, asJSON func(io.Writer) error, r blockReport) error {
	medians := "medians of " + report.Count(f.rounds, "round")
	text := fmt.Sprintf("%s; %s\n\n%s", r.title, medians, r.table.Text(""))
	if r.othersCores > othersCoresMax {
		busy := fmt.Sprintf("Other processes used up to %.1f of %d cores", r.othersCores, runtime.NumCPU())
		text, r.note = text+"\n"+busy+"; an idle machine is faster.\n", r.note+". "+busy
	}
	panel := plot.Panel{X: "block size, logarithmic", Y: "GB/s", XText: report.Bytes, Series: r.series}
	return cmp.Or(
		f.output.print(c.OutOrStdout(), asJSON, func(w io.Writer) { fmt.Fprint(w, text) }),
		f.draw(&plot.Figure{Title: r.title, Note: medians + r.note, Panels: []plot.Panel{panel}}),
	)
}
