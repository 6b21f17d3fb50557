package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"kvferry/cmd/lab/agent"
	"kvferry/cmd/lab/roombench"
	"kvferry/internal/report"
	"kvferry/node"
)

// benchRoomsFlags holds the flags of bench rooms, bench engine and bench monitoring.
type benchRoomsFlags struct {
	benchFlags
	rooms roombench.Config
	bytes string
}

func newBenchRoomsCommand() *cobra.Command {
	var f benchRoomsFlags
	c := &cobra.Command{
		Use:   "rooms",
		Short: "Measure the rate and latency of rooms between two nodes",
		Long: `Rooms starts a prefill node and a decode node on this machine, each with one engine. Loops
inside the nodes transfer rooms as fast as possible, with --in-flight rooms at a time.

A room is timed at decode, from the call of Receive until Wait returns. Prefill keeps a few
more rooms open than decode, so its data is normally ready. The rate covers the last four
fifths of each round. If fewer than 100 rooms complete in that time, it covers the whole round.

These nodes do not verify their rooms. Afterwards the rooms run again, between nodes that do.

The baseline sends small echo requests through remoting, the layer that carries actor messages
between nodes. It keeps --in-flight requests in flight. "round trip" is the median time of a
single request on an idle link.

The default model has 2 layers with one head; a page is 16 KiB in 4 tensors. --bytes selects
large rooms with non-adjacent pages. Their baseline is "bench transport" with the same block
size. SIZE is a number of bytes, optionally followed by KiB, MiB or GiB.

Exit codes: 0 on success; 1 on an error, a failed room or wrong bytes.`,
		Example: `  kvferry bench rooms
  kvferry bench rooms --in-flight 64 --seconds 5 --profile /tmp/rooms
  kvferry bench rooms --in-flight 1,4,16,64,256,1024 --plot rooms.svg
  kvferry bench rooms --bytes 1GiB -o json`,
		Args: cobra.NoArgs,
		RunE: interruptible(f.runRooms),
	}
	flags := c.Flags()
	flags.IntSliceVar(&f.rooms.InFlight, "in-flight", []int{1, 64, 1024}, "numbers of rooms in flight; each is measured separately (default with --bytes: 1)")
	flags.StringVar(&f.rooms.Model, "model", "", "model of both sides, such as llama-3.1-8b (default: a small one, or "+roombench.LargeModel+" with --bytes)")
	flags.IntVar(&f.rooms.Page, "page", 0, fmt.Sprintf("tokens per page (default: %d, or %d with --bytes)", roombench.DefaultPage, roombench.LargePage))
	flags.Uint64Var(&f.rooms.Tokens, "tokens", 0, "tokens per room (default: one page)")
	flags.StringVar(&f.bytes, "bytes", "", "room size, rounded up to whole pages; replaces --tokens (SIZE)")
	flags.StringVar(&f.rooms.Provider, "provider", "tcp", "data transport: "+strings.Join(node.Providers(), ", "))
	flags.StringVar(&f.rooms.Profile, "profile", "", "directory for pprof profiles of both nodes, taken in the last round")
	flags.BoolVar(&f.rooms.Messages, "messages", false, "also count the actors' messages, in a separate round")
	f.add(c, 1)
	f.addPoolAndPlot(c)
	return c
}

func newBenchEngineCommand() *cobra.Command {
	f := benchRoomsFlags{benchFlags: benchFlags{pool: benchPool}, rooms: roombench.Config{InFlight: []int{1}, Sockets: true}}
	c := &cobra.Command{
		Use:   "engine",
		Short: "Measure the cost of the engine socket",
		Long: `Engine starts two nodes on this machine and attaches an engine to each node's engine socket.
It transfers one room at a time between these engines. In the same rounds it transfers rooms
between engines inside the nodes, like "bench rooms". The difference is the cost of the socket.

It measures two room sizes: one page of 16 KiB, and --bytes. A room is timed at decode, from
the request until its completion is reported.

SIZE is a number of bytes, optionally followed by KiB, MiB or GiB.

Exit codes: 0 on success; 1 on an error, a failed room or wrong bytes.`,
		Example: `  kvferry bench engine
  kvferry bench engine --provider tcp --bytes 64MiB -o json`,
		Args: cobra.NoArgs,
		RunE: interruptible(f.runEngine),
	}
	flags := c.Flags()
	flags.StringVar(&f.bytes, "bytes", "1GiB", "size of the large rooms, rounded up to whole pages; the pools take 24 times as much memory (SIZE)")
	flags.StringVar(&f.rooms.Provider, "provider", "shm", "data transport: "+strings.Join(node.Providers(), ", "))
	f.add(c, 1)
	return c
}

// newBench validates the flags, and returns a benchmark with its room and pool sizes computed. bytes is
// the room size as --bytes gives it. If it is empty, --tokens and --page set the size.
func (f *benchRoomsFlags) newBench(bytes string) (_ *roombench.Bench, err error) {
	c := f.rooms
	c.Config, err = f.config()
	err = cmp.Or(err, oneOf("provider", c.Provider, node.Providers()...), inThisBuild(c.Provider), inRange("page", cmp.Or(c.Page, 1), 1, 1<<16),
		require(bytes == "" || c.Tokens == 0, "tokens", c.Tokens, "either --tokens or --bytes"),
		require(len(c.InFlight) > 0, "in-flight", "empty", "numbers such as 1,64,1024"))
	for i, n := range c.InFlight {
		err = cmp.Or(err, inRange("in-flight", n, 1, roombench.InFlightMax))
		if slices.Contains(c.InFlight[:i], n) {
			return nil, fmt.Errorf("--in-flight has %d twice, want it once", n)
		}
	}
	if err == nil && bytes != "" {
		c.Bytes, err = parseSize("bytes", bytes)
	}
	if err != nil {
		return nil, err
	}
	self := c.Peer[0]
	c.Launch = func(_ string, args []string) (agent.Process, error) { return agent.Exec(exec.Command(self, args...)) }
	return roombench.New(c)
}

func (f *benchRoomsFlags) runRooms(ctx context.Context, c *cobra.Command) error {
	if f.bytes != "" && !c.Flags().Changed("in-flight") {
		f.rooms.InFlight = []int{1}
	}
	b, err := f.newBench(f.bytes)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(cmp.Or(f.rooms.Profile, "."), 0o755); err != nil {
		return fmt.Errorf("--profile: %w", err)
	}
	perCase := 3 // the rooms, the verified rooms, and the baseline
	if f.bytes != "" {
		perCase++ // the transport has a baseline of its own
	}
	if err := f.begin(c, perCase*len(f.rooms.InFlight)+1); err != nil {
		return err
	}
	result, err := b.Rooms(ctx)
	if err != nil {
		return err
	}
	return cmp.Or(f.output.print(c.OutOrStdout(), jsonIndented(result), result.WriteText), f.draw(result.Figure()))
}

func (f *benchRoomsFlags) runEngine(ctx context.Context, c *cobra.Command) error {
	small, smallErr := f.newBench("")
	large, largeErr := f.newBench(f.bytes)
	if err := cmp.Or(smallErr, largeErr); err != nil {
		return err
	}
	if err := f.begin(c, 4); err != nil { // two room sizes, with and without the engine socket
		return err
	}
	result := &roombench.EngineResult{Provider: f.rooms.Provider, Rounds: f.rounds}
	for _, b := range []*roombench.Bench{small, large} {
		fmt.Fprintf(c.ErrOrStderr(), "rooms of %s\n", report.Bytes(b.RoomBytes))
		size, err := b.Engine(ctx)
		if err != nil {
			return err
		}
		result.Sizes = append(result.Sizes, size)
	}
	return f.output.print(c.OutOrStdout(), jsonIndented(result), result.WriteText)
}
