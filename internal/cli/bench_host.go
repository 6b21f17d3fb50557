package cli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"kvferry/internal/lab/hostbench"
)

// hostSeconds gives the profiler 500 samples a case.
const hostSeconds = 5

type benchHostFlags struct {
	cases   []string
	seconds float64
	profile string
	output  output
}

func hostCases() (names []string) {
	for _, c := range hostbench.Cases {
		names = append(names, c.Name)
	}
	return names
}

func newBenchHostCommand() *cobra.Command {
	var f benchHostFlags
	c := &cobra.Command{
		Use:   "host",
		Short: "Measure the CPU time of RDMA between two hosts with 8 GPUs and 8 cards",
		Long: `Host runs a prefill node and a decode node with 8 ranks each, and moves requests of 8,192
tokens, four at a time. The nodes use the real verbs provider. The GPUs are made up, and the
cards move no payload, so the command needs no hardware.

A case names the model, the engine and the tokens of a page. Pages are shuffled, unless they
are "ordered" or in runs of 64. A piece is one page of one tensor.

A CPU profile gives the time for each piece. SERIAL is the share of the busiest lock or
goroutine that a host's ranks have in common, and GB/S the rate that it allows. POSTING is
the loop that fills work requests and hands them to the card.

Exit codes: 0 on success; 1 on an error or a failed room.`,
		Example: `  kvferry bench host
  kvferry bench host --cases llama-vllm-16 --seconds 20 -o json`,
		Args: cobra.NoArgs,
		RunE: interruptible(f.run),
	}
	c.Flags().StringSliceVar(&f.cases, "cases", hostCases(), "the cases to measure")
	c.Flags().Float64Var(&f.seconds, "seconds", hostSeconds, "CPU time for each case")
	c.Flags().StringVar(&f.profile, "profile", "", "directory for a pprof profile of each case")
	f.output.add(c)
	return c
}

func (f *benchHostFlags) run(ctx context.Context, c *cobra.Command) error {
	err := cmp.Or(require(f.seconds > 0 && f.seconds <= benchSecondsMax, "seconds", f.seconds, "more than 0 and at most %d", benchSecondsMax),
		require(len(f.cases) > 0, "cases", "empty", "at least one case"))
	for _, name := range f.cases {
		err = cmp.Or(err, oneOf("cases", name, hostCases()...))
	}
	if err != nil {
		return err
	}
	if f.profile != "" {
		if err := os.MkdirAll(f.profile, 0o755); err != nil {
			return fmt.Errorf("--profile: %w", err)
		}
	}
	var result hostbench.Result
	if err = f.measure(ctx, c, &result); len(result.Cases) == 0 {
		return err
	}
	return cmp.Or(err, f.output.print(c.OutOrStdout(), jsonIndented(result), result.WriteText))
}

// measure adds a row for each case, until one fails.
func (f *benchHostFlags) measure(ctx context.Context, c *cobra.Command, result *hostbench.Result) error {
	budget := time.Duration(f.seconds * float64(time.Second))
	for i, name := range f.cases {
		fmt.Fprintf(c.ErrOrStderr(), "%d of %d: measuring %s for %s of CPU time\n", i+1, len(f.cases), name, budget)
		row, profile, err := hostbench.Measure(ctx, hostbench.Cases[slices.Index(hostCases(), name)], budget)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		result.Cases = append(result.Cases, row)
		if f.profile != "" {
			if err := os.WriteFile(filepath.Join(f.profile, name+".pprof"), profile, 0o666); err != nil {
				return fmt.Errorf("--profile: %w", err)
			}
		}
	}
	return nil
}
