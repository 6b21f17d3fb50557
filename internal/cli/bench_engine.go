package cli

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"kvferry/node"
)

// benchEngineFlags are the flags of bench engine.
type benchEngineFlags struct {
	bytes    string
	provider string
	seconds  float64
	rounds   int
	output   string
}

func newBenchEngineCommand() *cobra.Command {
	var f benchEngineFlags
	c := &cobra.Command{
		Use:   "engine",
		Short: "Measure rooms of engines at the engine socket",
		Long: `Engine starts two nodes on this machine and moves rooms between two engines of another
process, which are attached at the nodes' engine sockets, one room after another. In the
same rounds it moves rooms of the same size between engines inside of the nodes, as
"bench rooms" does: the difference is what the socket costs.

Rooms are one page of 16 KiB, and then as large as --bytes says (SIZE: a number of bytes,
or of KiB, MiB or GiB). A room is measured at decode, from the call that asks for it to the
word that it is complete.

Exit codes: 0; 1, it failed, a room failed, or bytes were wrong.`,
		Example: `  kvferry bench engine
  kvferry bench engine --provider tcp --bytes 64MiB -o json`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return interruptible(c, func(ctx context.Context) error { return f.run(ctx, c) })
		},
	}
	flags := c.Flags()
	flags.StringVar(&f.bytes, "bytes", "1GiB", "bytes of a large room, rounded up to pages (SIZE)")
	flags.StringVar(&f.provider, "provider", "shm", "what moves the bytes: "+strings.Join(node.Providers(), ", "))
	flags.Float64Var(&f.seconds, "seconds", 1, "seconds of one measurement, of which a round has two for each size")
	flags.IntVar(&f.rounds, "rounds", benchRounds, "rounds, of which the medians are printed")
	flags.StringVarP(&f.output, "output", "o", "text", "text or json")
	return c
}

func (f *benchEngineFlags) run(ctx context.Context, c *cobra.Command) error {
	self, err := os.Executable()
	if err != nil {
		return malformed("find the own executable: %w", err)
	}
	result := &engineResult{Provider: f.provider, Rounds: f.rounds}
	for _, bytes := range []string{"", f.bytes} {
		// What a room is, and what is wrong with the flags, is as in bench rooms.
		rooms := &benchRoomsFlags{
			bytes: bytes, provider: f.provider, seconds: f.seconds, rounds: f.rounds, output: f.output, inFlight: []int{1},
		}
		if err := rooms.check(true); err != nil {
			return err
		}
		size, err := rooms.size()
		if err != nil {
			return err
		}
		fmt.Fprintf(c.ErrOrStderr(), "rooms of %s, for about %s\n", humanBytes(size.bytes), (time.Duration(2*f.rounds+1) * rooms.duration()).Round(time.Second))
		p := &enginePlay{roomsPlay: roomsPlay{flags: rooms, roomsSize: size, self: self, duration: rooms.duration(), next: 1}}
		measured, err := p.run(ctx)
		if err != nil {
			return malformed("%w", err)
		}
		result.Sizes = append(result.Sizes, *measured)
	}
	return result.print(c.OutOrStdout(), f.output)
}

func (f *benchRoomsFlags) duration() time.Duration {
	return time.Duration(f.seconds * float64(time.Second))
}
