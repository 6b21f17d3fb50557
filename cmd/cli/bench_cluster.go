package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"kvferry/cmd/lab/clusterbench"
)

const (
	clusterNodesMax  = 1000    // the largest cluster that KVFerry is designed for
	clusterTokensMax = 1 << 17 // the context length of clusterbench.Model

	// clusterSettle is the default of --settle. It is long enough for the connections that nodes open at startup
	// to go unused and close.
	clusterSettle = 5 * time.Second
)

type benchClusterFlags struct {
	clusterbench.Config
	nodes   []int
	engines string
	tokens  int
	seconds float64
	output  output
}

func newBenchClusterCommand() *cobra.Command {
	var f benchClusterFlags
	c := &cobra.Command{
		Use:   "cluster [flags] [-- flags of run]",
		Short: "Measure how fast many nodes start, and what they cost when idle",
		Long: `Cluster starts nodes as processes on this machine, all at once and with the defaults of
"kvferry run". It measures each cluster size twice: without engines, and with a prefill engine
on half of the nodes and a decode engine on the others.

It reports the time until every node knows all members and all its pairs, and then what an
idle node costs. Memory is resident memory, including the program's code and excluding pools.
Finally a few idle pairs transfer two rooms each, timed from decode's request. Lost links and
warnings are counted in the logs of the whole run.

Exit codes: 0 on success; 1 on an error, a timeout, a failed room or wrong bytes.`,
		Example: `  kvferry bench cluster --nodes 8,32,96
  kvferry bench cluster --nodes 8 --engines with --tokens 2048 -- --providers tcp`,
		Args: func(c *cobra.Command, args []string) error {
			if c.ArgsLenAtDash() == 0 {
				return nil
			}
			return cobra.NoArgs(c, args)
		},
		RunE: interruptible(f.run),
	}
	flags := c.Flags()
	flags.IntSliceVar(&f.nodes, "nodes", []int{8, 32}, "sizes of the clusters")
	flags.StringVar(&f.engines, "engines", "both", "which clusters to measure: with, without or both")
	flags.IntVar(&f.Ranks, "ranks", 1, "engines per instance: 1, 2, 4 or 8")
	flags.IntVar(&f.tokens, "tokens", clusterbench.PageTokens, "tokens per room; the model is "+clusterbench.Model)
	flags.BoolVar(&f.Restart, "restart", false, "at the end, restart half of the nodes at once")
	flags.Float64Var(&f.seconds, "seconds", 10, "duration of the idle period")
	flags.DurationVar(&f.Settle, "settle", clusterSettle, "pause between the start and the idle period")
	flags.DurationVar(&f.UsedBefore, "used-before", 0, "transfer untimed rooms first, then pause this long before the timed rooms")
	flags.DurationVar(&f.Timeout, "timeout", 2*time.Minute, "how long a node waits for members, for pairs and for a room")
	flags.StringVar(&f.Logs, "logs", "", "directory for the logs of the nodes")
	f.output.add(c)
	return c
}

func (f *benchClusterFlags) validate() error {
	if err := oneOf("ranks", strconv.Itoa(f.Ranks), "1", "2", "4", "8"); err != nil {
		return err
	}
	const longest = benchSecondsMax * time.Second
	err := cmp.Or(oneOf("engines", f.engines, "with", "without", "both"), inRange("tokens", f.tokens, 1, clusterTokensMax),
		require(f.seconds > 0 && f.seconds <= benchSecondsMax, "seconds", f.seconds, "more than 0 and at most %d", benchSecondsMax),
		require(f.Settle >= 0 && f.Settle <= longest, "settle", f.Settle, "0s to %v", longest),
		require(f.UsedBefore >= 0 && f.UsedBefore <= longest, "used-before", f.UsedBefore, "0s to %v", longest),
		require(f.Timeout > 0 && f.Timeout <= longest, "timeout", f.Timeout, "more than 0s and at most %v", longest))
	for _, n := range f.nodes {
		err = cmp.Or(err, inRange("nodes", n, 2, clusterNodesMax), require(n%(2*f.Ranks) == 0, "nodes", n, "a multiple of %d (twice --ranks)", 2*f.Ranks))
	}
	return err
}

func (f *benchClusterFlags) run(ctx context.Context, c *cobra.Command) (err error) {
	f.Program, err = os.Executable()
	if err := cmp.Or(err, f.validate()); err != nil {
		return err
	}
	f.Flags, f.Tokens, f.Idle = c.Flags().Args(), uint64(f.tokens), time.Duration(f.seconds*float64(time.Second))
	f.Progress = func(step string) { fmt.Fprintln(c.ErrOrStderr(), step) }
	var result clusterbench.Result
	if err = f.measure(ctx, &result); len(result.Clusters) == 0 {
		return err
	}
	return cmp.Or(err, f.output.print(c.OutOrStdout(), jsonIndented(result), result.WriteText))
}

// measure adds a row for each cluster, until one fails.
func (f *benchClusterFlags) measure(ctx context.Context, result *clusterbench.Result) error {
	kinds := []string{f.engines}
	if f.engines == "both" {
		kinds = []string{"without", "with"}
	}
	for _, kind := range kinds {
		for _, n := range f.nodes {
			config := f.Config
			config.Nodes, config.Engines = n, kind == "with"
			if f.Logs != "" {
				config.Logs = filepath.Join(f.Logs, fmt.Sprintf("%d-%s-engines", n, kind))
				if err := os.MkdirAll(config.Logs, 0o755); err != nil {
					return fmt.Errorf("--logs: %w", err)
				}
			}
			row, err := clusterbench.Measure(ctx, config)
			if err != nil {
				return err
			}
			result.Clusters = append(result.Clusters, row)
		}
	}
	return nil
}
