package cli

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"runtime/debug"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"kvferry/sim"
)

type simFlags struct {
	seed   uint64
	seeds  uint64
	trace  string
	shrink bool
	output output
	bug    string
}

func newSimCommand() *cobra.Command {
	var f simFlags
	c := &cobra.Command{
		Use:   "sim",
		Short: "Run randomized fault-injection simulations of a cluster",
		Long: `Sim runs KVFerry's real state machines with real bytes in small pools. The network, gossip,
NICs and clocks are simulated. A seed determines the deployment, the requests and the faults:
  - partitions and one-way cuts
  - crashes, restarts, pauses and clock jumps
  - lost, delayed and duplicated messages
  - writes that land although they report a failure, and writes that land late
  - slow fences, full pools, and callers that abort

Invariants are checked throughout. After the last fault, every room must end and every
resource must be released.

--seed alone replays one run and prints its trace. Each line has the simulated time in
milliseconds, the node, the room and the event. --seeds runs consecutive seeds on all cores.
A seed gives the same run and the same digest on every machine.

Exit codes: 0 on success; 1 if a run failed or a flag is invalid.`,
		Example: `  kvferry sim --seeds 20000
  kvferry sim --seed 1195 --trace trace.jsonl
  kvferry sim --seed 1195 --shrink`,
		Args: cobra.NoArgs,
		RunE: interruptible(f.run),
	}
	flags := c.Flags()
	flags.Uint64Var(&f.seed, "seed", 1, "seed of the run; with --seeds, the first seed")
	flags.Uint64Var(&f.seeds, "seeds", 0, "number of runs (default: one, with its trace)")
	flags.StringVar(&f.trace, "trace", "", "file for the trace, with one JSON object per line")
	flags.BoolVar(&f.shrink, "shrink", false, "remove faults from a failing run for as long as it fails in the same way")
	f.output.add(c)
	flags.StringVar(&f.bug, "bug", "", "inject a bug into the program, to check that the simulation finds it")
	_ = flags.MarkHidden("bug")
	return c
}

// simResult is the JSON output of sim.
type simResult struct {
	Seed     uint64            `json:"seed"` // the first seed
	Seeds    uint64            `json:"seeds"`
	Failed   []simFailure      `json:"failed"`
	SeedsPer float64           `json:"seeds_per_s"`
	Digest   string            `json:"digest"`
	Rooms    int               `json:"rooms"`    // attempts to transfer a request; a retry counts as a new attempt
	Complete int               `json:"complete"` // attempts that completed
	Runs     map[string]uint64 `json:"days_with_fault"`
	Things   map[string]uint64 `json:"happened"`
	Left     []int             `json:"faults_left,omitzero"` // the faults that remain after --shrink
}

type simFailure struct {
	Seed uint64  `json:"seed"`
	Rule string  `json:"rule"`
	Text string  `json:"text"`
	Ms   float64 `json:"ms"` // simulated time
}

func (f *simFlags) run(ctx context.Context, c *cobra.Command) error {
	switch {
	case f.seeds == 0 && c.Flags().Changed("seeds"):
		return fmt.Errorf("--seeds is 0, want at least 1")
	case f.seeds > 1 && f.seed > math.MaxUint64-(f.seeds-1):
		return fmt.Errorf("--seeds %d starting at --seed %d exceeds the largest seed, %d", f.seeds, f.seed, uint64(math.MaxUint64))
	case f.seeds > 1 && (f.trace != "" || f.shrink):
		return fmt.Errorf("--trace and --shrink are for a single run: leave out --seeds")
	case f.bug != "" && !slices.Contains(sim.Bugs(), f.bug):
		return fmt.Errorf("--bug is %q, want one of %v", f.bug, sim.Bugs())
	}
	if f.seeds > 1 {
		return f.many(ctx, c)
	}
	return f.one(c)
}

// one runs a single seed and prints its trace.
func (f *simFlags) one(c *cobra.Command) (err error) {
	out, options := bufio.NewWriter(c.OutOrStdout()), sim.Options{Bug: f.bug}
	result := simResult{Seed: f.seed, Seeds: 1, Failed: []simFailure{}}
	began := time.Now()
	if f.shrink {
		if left, r := sim.Shrink(f.seed, options); r.Failed != nil {
			result.Left = append([]int{}, left...)
			options.Keep = func(n int) bool { return slices.Contains(left, n) }
		}
	}
	trace := bufio.NewWriter(io.Discard)
	if f.trace != "" {
		file, openErr := os.Create(f.trace)
		if openErr != nil {
			return fmt.Errorf("--trace: %w", openErr)
		}
		trace.Reset(file)
		defer func() {
			if e := cmp.Or(trace.Flush(), file.Close()); err == nil && e != nil {
				err = fmt.Errorf("--trace: %w", e)
			}
		}()
	}
	if f.trace != "" || f.output == "text" {
		options.Story = func(l sim.Line) {
			_ = json.NewEncoder(trace).Encode(l) // Flush reports write errors
			if f.output == "text" {
				printLine(out, l)
			}
		}
	}
	r := sim.Run(f.seed, options)
	result.add(&r)
	result.Digest, result.SeedsPer = fmt.Sprintf("%016x", r.Digest), 1/time.Since(began).Seconds()
	result.Runs, result.Things = r.Covered.Faults(), r.Covered.Things()
	err = f.output.print(out, jsonLines(result), func(out io.Writer) {
		switch {
		case f.shrink && r.Failed != nil:
			fmt.Fprintf(out, "\nof %d faults these are left: %v\n", r.Faults, result.Left)
		case f.shrink:
			fmt.Fprintln(out, "\nthe run does not fail, so no fault was removed")
		}
		fmt.Fprintf(out, "\nseed %d: %d attempts, %d complete, %v of simulated time, digest %s\n", f.seed, r.Rooms, r.Complete, r.Took.Round(time.Millisecond), result.Digest)
	})
	return cmp.Or(err, out.Flush(), result.verdict())
}

func printLine(out io.Writer, l sim.Line) {
	source := l.Who
	if l.Peer != "" {
		source += " > " + l.Peer
	}
	fmt.Fprintf(out, "%11.3f  %-28s %-7s %s\n", l.Ms, source, l.Room, l.What)
}

func (r *simResult) add(d *sim.Result) {
	r.Rooms, r.Complete = r.Rooms+d.Rooms, r.Complete+d.Complete
	if v := d.Failed; v != nil {
		r.Failed = append(r.Failed, simFailure{Seed: d.Seed, Rule: v.Rule, Text: v.Text, Ms: float64(v.At.Microseconds()) / 1000})
	}
}

func (r *simResult) verdict() error {
	if len(r.Failed) == 0 {
		return nil
	}
	v := r.Failed[0]
	return fmt.Errorf("seed %d: %s: %s (kvferry sim --seed %d replays it)", v.Seed, v.Rule, v.Text, v.Seed)
}

// many runs a range of seeds on all cores.
func (f *simFlags) many(ctx context.Context, c *cobra.Command) error {
	result := simResult{Seed: f.seed, Failed: []simFailure{}}
	var covered sim.Coverage
	// Each run leaves about 700 KiB of garbage on a small heap, so collect less often.
	defer debug.SetGCPercent(debug.SetGCPercent(4000))
	began, reported := time.Now(), time.Now()
	digest := sim.Many(ctx, f.seed, f.seeds, sim.Options{Bug: f.bug}, func(r sim.Result) bool {
		result.Seeds++
		result.add(&r)
		covered.Add(&r.Covered)
		if now := time.Now(); now.Sub(reported) >= time.Second {
			reported = now
			fmt.Fprintf(c.ErrOrStderr(), "%d of %d runs, %.0f per second, %d failed\n", result.Seeds, f.seeds, float64(result.Seeds)/now.Sub(began).Seconds(), len(result.Failed))
		}
		return true
	})
	result.Digest, result.SeedsPer = fmt.Sprintf("%016x", digest), float64(result.Seeds)/time.Since(began).Seconds()
	result.Runs, result.Things = covered.Faults(), covered.Things()
	err := f.output.print(c.OutOrStdout(), jsonLines(result), func(w io.Writer) { result.print(w, ctx.Err() == nil) })
	return cmp.Or(err, ctx.Err(), result.verdict())
}

// print writes the text output. finished is false after an interrupt.
func (r *simResult) print(out io.Writer, finished bool) {
	fmt.Fprintf(out, "%d runs from seed %d: %d room attempts, %d complete; %.0f runs per second; digest %s\n", r.Seeds, r.Seed, r.Rooms, r.Complete, r.SeedsPer, r.Digest)
	for _, part := range []struct {
		title string
		count map[string]uint64
	}{{"runs with", r.Runs}, {"events", r.Things}} {
		fmt.Fprintf(out, "\n  %s\n", part.title)
		for _, name := range slices.Sorted(maps.Keys(part.count)) {
			fmt.Fprintf(out, "  %10d  %s\n", part.count[name], name)
		}
	}
	fmt.Fprintln(out)
	for i, v := range r.Failed {
		if i == 10 {
			fmt.Fprintf(out, "... and %d more\n", len(r.Failed)-i)
			break
		}
		fmt.Fprintf(out, "seed %d failed: %s: %s (at %.3f ms)\n", v.Seed, v.Rule, v.Text, v.Ms)
	}
	if len(r.Failed) == 0 && finished {
		fmt.Fprintln(out, "All runs passed: no invariant was violated.")
	}
}
