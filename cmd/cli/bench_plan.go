package cli

import (
	"cmp"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"kvferry/cmd/lab/bench"
	"kvferry/internal/report"
)

type benchPlanFlags struct {
	deploymentFlags
	tokens, prefix int64
	together       int
	seed           uint64
}

func newBenchPlanCommand() *cobra.Command {
	f := benchPlanFlags{deploymentFlags: deploymentFlags{model: "llama-3.1-70b", prefill: "tp=2,page=64", decode: "tp=4,page=64"}}
	c := &cobra.Command{
		Use:   "plan",
		Short: "Measure the cost of planning",
		Long: `Plan measures how long a prefill rank takes to compute its copies for a request of N tokens.
It uses the first pair of ranks that transfers anything. Pages are in random order on both
sides. --together makes groups of them consecutive, as in a pool that is not full.

The row "plan" is KVFerry's plan: strided copies (RECORDS) over RUNS of pages. The row
"expanded" is the same plan with one record per row, as a planner without strides builds it.
ON THE WIRE is the size of the page list in the decode rank's grant.

` + deploymentHelp + `

Exit codes: 0 on success; 1 if a deployment is malformed or there is nothing to plan; 2 if the
deployments cannot work.`,
		Example: `  kvferry bench plan
  kvferry bench plan --model llama-3.1-8b --prefill tp=2 --decode tp=4,layout=hnd --tokens 32768 -o json`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error { return f.run(c) },
	}
	f.add(c)
	c.Flags().Int64Var(&f.tokens, "tokens", 131072, "tokens of the request (N), at least 1")
	c.Flags().Int64Var(&f.prefix, "prefix", 0, "tokens that decode already has (M), less than N")
	c.Flags().IntVar(&f.together, "together", 1, "length of the runs of consecutive pages, at least 1")
	c.Flags().Uint64Var(&f.seed, "seed", 1, "seed for the page order")
	return c
}

type benchPlanJSON struct {
	Writer   rankJSON `json:"writer"`
	Receiver rankJSON `json:"receiver"`
	*bench.Plan
}

func (f *benchPlanFlags) run(c *cobra.Command) error {
	prefill, decode, err := f.read(c)
	if err := cmp.Or(err, inRange("tokens", f.tokens, 1, maxPlanTokens),
		require(0 <= f.prefix && f.prefix < f.tokens, "prefix", f.prefix, "0 to %d (less than --tokens)", f.tokens-1),
		require(f.together >= 1, "together", f.together, "at least 1")); err != nil {
		return err
	}
	if err := requireCompatible(c, prefill, decode); err != nil {
		return err
	}
	p, err := bench.MeasurePlan(bench.PlanConfig{Prefill: prefill, Decode: decode, Prefix: uint64(f.prefix), Length: uint64(f.tokens), Together: f.together, Seed: f.seed})
	if err != nil {
		return err
	}
	j := benchPlanJSON{rankOf(p.Writer), rankOf(p.Receiver), p}
	return f.output.print(c.OutOrStdout(), jsonLines(j), func(w io.Writer) {
		order := "in random order"
		if f.together > 1 {
			order = "in runs of " + report.Grouped(uint64(f.together))
		}
		fmt.Fprintf(w, "%s tokens, %s from %s to %s, pages %s\n\n", report.Grouped(j.Tokens), report.Bytes(j.Bytes), j.Writer, j.Receiver, order)
		t := report.Table{{"", "RECORDS", "RUNS", "TIME", "ON THE WIRE"}}
		t.Add("plan", report.Grouped(uint64(j.Records)), report.Grouped(uint64(j.Runs)), report.Digits(j.BuildUS/1000)+" ms", report.Bytes(uint64(j.WireBytes)))
		t.Add("expanded", report.Grouped(j.ExpandedRecords), "", report.Digits(j.ExpandedUS/1000)+" ms", "")
		fmt.Fprintf(w, "%s\nThe plan takes 1/%.0f of the time.\n", t.Text(""), j.Ratio)
	})
}
