package cli

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"kvferry/cmd/lab/bench"
	"kvferry/cmd/lab/plot"
)

func newBenchCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "bench",
		Short: "Measure this machine's limits, and how close KVFerry gets to them",
		Long: `Most benchmarks alternate with a baseline, which their help describes. Results are also
compared with that baseline, because the ratio stays meaningful on a busy machine.
1 GB is 1e9 bytes.`,
		Args: cobra.NoArgs, // with RunE, this makes a misspelled subcommand fail
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	peer := &cobra.Command{
		Use: "peer", Short: "Run the receiving process of bench transport and bench limits", Hidden: true, Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error { return bench.Serve(c.InOrStdin(), c.OutOrStdout()) },
	}
	c.AddCommand(newBenchTransportCommand(), newBenchLimitsCommand(), newBenchPlanCommand(), newBenchRoomsCommand(), newBenchEngineCommand(),
		newBenchMonitoringCommand(), newBenchClusterCommand(), newBenchHostCommand(), peer)
	return c
}

// benchFlags holds the flags that the timed benchmarks share.
type benchFlags struct {
	seconds float64
	rounds  int
	pool    string
	plot    string
	output  output
}

const (
	// benchSecondsMax and benchRoundsMax reject runs that would take unreasonably long.
	benchSecondsMax = 3600
	benchRoundsMax  = 1000

	// The default and the maximum number of connections match those of the tcp provider.
	benchConnections    = 4
	benchConnectionsMax = 64

	benchRounds = 3 // the fewest for which the median discards an outlier
	benchPool   = "1GiB"
	benchPools  = 3 // source, target, and the target of the copy baseline
)

func (f *benchFlags) add(c *cobra.Command, seconds float64) {
	c.Flags().Float64Var(&f.seconds, "seconds", seconds, "duration of one measurement; a round has several")
	c.Flags().IntVar(&f.rounds, "rounds", cmp.Or(f.rounds, benchRounds), "number of rounds; the medians are printed")
	f.output.add(c)
}

func (f *benchFlags) addPoolAndPlot(c *cobra.Command) {
	c.Flags().StringVar(&f.pool, "pool", benchPool, "memory per side for transport measurements; should far exceed the CPU caches (SIZE)")
	c.Flags().StringVar(&f.plot, "plot", "", "write a chart to this SVG file")
}

// config validates the flags and converts them.
func (f *benchFlags) config() (bench.Config, error) {
	pool, poolErr := parseSize("pool", f.pool)
	self, selfErr := os.Executable()
	c := bench.Config{
		Connections: benchConnections, Pool: pool, Rounds: f.rounds,
		Duration: time.Duration(f.seconds * float64(time.Second)), Peer: []string{self, "bench", "peer"},
	}
	return c, cmp.Or(
		require(f.seconds > 0 && f.seconds <= benchSecondsMax, "seconds", f.seconds, "more than 0 and at most %d", benchSecondsMax),
		inRange("rounds", f.rounds, 1, benchRoundsMax), poolErr, selfErr,
	)
}

// begin prints the expected duration, given the number of measurements per round. It first
// checks that the chart can be written, so that no measurement is wasted.
func (f *benchFlags) begin(c *cobra.Command, measurements int) error {
	if f.plot != "" {
		if err := checkWritable(f.plot); err != nil {
			return fmt.Errorf("--plot: %w", err)
		}
	}
	d := time.Duration(float64(measurements*f.rounds) * f.seconds * float64(time.Second))
	fmt.Fprintf(c.ErrOrStderr(), "measuring for about %s\n", max(time.Second, d.Round(time.Second)))
	return nil
}

// checkWritable returns an error if a file cannot be written. It leaves an existing file unchanged. If the
// name is not in use, it creates the file as a test and removes it again.
func checkWritable(name string) error {
	_, before := os.Lstat(name)
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE, 0o666)
	if err != nil {
		return err
	}
	file.Close()
	if os.IsNotExist(before) {
		return os.Remove(name)
	}
	return nil
}

// draw writes the chart if --plot is set.
func (f *benchFlags) draw(figure *plot.Figure) error {
	if f.plot == "" {
		return nil
	}
	return os.WriteFile(f.plot, figure.SVG(), 0o666)
}

// parseSize parses a size such as 512 or 4KiB.
func parseSize(flag, text string) (uint64, error) {
	digits, shift := strings.TrimSpace(text), 0
	for unit, s := range map[string]int{"KiB": 10, "MiB": 20, "GiB": 30} {
		if d, ok := strings.CutSuffix(digits, unit); ok {
			digits, shift = d, s
			break
		}
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	if err != nil || n == 0 || n > math.MaxInt64>>shift {
		return 0, fmt.Errorf("--%s is %q, want a size such as 512, 4KiB, 64MiB or 1GiB", flag, text)
	}
	return n << shift, nil
}
