package cli

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"kvferry/cmd/lab/roombench"
)

const (
	// monitoringRounds is the default number of rounds. It is high because the cost of monitoring is small
	// compared with the noise of one round.
	monitoringRounds = 20

	// monitoringInFlight is how many rooms start together, as after one step of an engine. Single rooms
	// would spend most of their processor time on waking threads, and that noise would hide the difference.
	monitoringInFlight = 40

	// monitoringRateMax is far more rooms per second than two nodes can transfer.
	monitoringRateMax = 1_000_000
)

func newBenchMonitoringCommand() *cobra.Command {
	f := benchRoomsFlags{
		benchFlags: benchFlags{pool: benchPool, rounds: monitoringRounds},
		rooms:      roombench.Config{InFlight: []int{monitoringInFlight}, Provider: "shm"},
	}
	var rate int
	c := &cobra.Command{
		Use:   "monitoring",
		Short: "Measure the cost of the log, metrics, traces and web page",
		Long: `Monitoring starts three pairs of nodes on this machine, which transfer small rooms at the same
fixed rate. The first pair records nothing. The second logs each room, is scraped, and exports
traces at the default ratio. The third also streams routes to a router, and serves a viewer
of the web page.

The result is the processor time of each node, and its difference from the first pair's.

Exit codes: 0 on success; 1 on an error or a failed room.`,
		Args: cobra.NoArgs,
		RunE: interruptible(func(ctx context.Context, c *cobra.Command) error {
			b, err := f.newBench("")
			if err := cmp.Or(err, inRange("rate", rate, 1, monitoringRateMax)); err != nil {
				return err
			}
			result, err := b.Monitoring(ctx, rate, func(round int) { fmt.Fprintf(c.ErrOrStderr(), "\rround %d of %d", round, f.rounds) })
			fmt.Fprintln(c.ErrOrStderr())
			if err != nil {
				return err
			}
			return f.output.print(c.OutOrStdout(), jsonIndented(result), result.WriteText)
		}),
	}
	c.Flags().IntVar(&rate, "rate", 1000, "rooms per second")
	f.add(c, 2)
	c.Flags().Lookup("rounds").Usage = "number of rounds; the means are printed"
	return c
}
