package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"kvferry/cmd/lab/hostbench"
	"kvferry/kv"
	"kvferry/pairing/paths"
)

const (
	// hostSeconds gives the profiler 500 samples a row.
	hostSeconds = 5

	// hostChunk is a usual budget of tokens for one step of prefill.
	hostChunk = 8192
)

// hostLengths fill no page, chunk or slot exactly.
var hostLengths = []int{7777, 33333, 100001}

type benchHostFlags struct {
	deploymentFlags
	cases           []string
	path            string
	tokens          []int
	chunk, together int
	queued          int
	seconds         float64
	profile         string
}

func hostCases() (names []string) {
	for _, c := range hostbench.Cases() {
		names = append(names, c.Name)
	}
	return names
}

func newBenchHostCommand() *cobra.Command {
	var f benchHostFlags
	c := &cobra.Command{
		Use:   "host",
		Short: "Measure the CPU time of RDMA between two hosts with 8 GPUs and 8 NICs",
		Long: `Host shows whether a node keeps up with the NICs of its host. It runs a prefill node and a
decode node with the real verbs provider. The GPUs are simulated, and the NICs move no payload,
so the command needs no hardware.

Give it a deployment as for "kvferry check": an example, or both sides. It then moves one
request at a time. A side with more than 8 ranks is cut down to one host.

Without a deployment it runs named cases, with four requests of 8,192 tokens at a time. A case
names the model, the engine and the tokens of a page. Its pages are shuffled, unless they are
"ordered" or in runs of 64. --path, --tokens, --chunk and --together change a case only if they
are given. With --tokens, it moves one request at a time.

With --queued, further requests wait at prefill for the whole run, as on a full server. Decode
has granted their pages.

A CPU profile gives the times for a request, and for a piece: one page of one tensor. SERIAL is
the share of the busiest lock or goroutine that a host's ranks have in common, and GB/S the
throughput that it allows. POSTING is the loop that fills work requests and hands them to the NIC.
PATH is the path that most bytes took: small pieces take the ring even with --path direct.

Exit codes: 0 on success; 1 on an error or a failed room; 2 if the deployments cannot work.`,
		Example: `  kvferry bench host --example dynamo-llama70b-mn --path ring
  kvferry bench host --model llama-3.1-70b --prefill tp=4,page=1 --decode tp=8,page=1 --together 4 --tokens 8000,32000
  kvferry bench host --example dynamo-r1-sglang --tokens 1001 --queued 1024
  kvferry bench host --cases llama-vllm-16 --seconds 20 -o json`,
		Args: cobra.NoArgs,
		RunE: interruptible(f.run),
	}
	f.add(c)
	c.Flags().StringSliceVar(&f.cases, "cases", hostCases(), "the named cases to measure, in place of a deployment")
	c.Flags().StringVar(&f.path, "path", string(paths.Direct), "direct, ring, or peer for NVLink")
	c.Flags().IntSliceVar(&f.tokens, "tokens", hostLengths, "lengths of the prompts; each gives a row")
	c.Flags().IntVar(&f.chunk, "chunk", hostChunk, "tokens of a chunk; 0 sends a prompt at once")
	c.Flags().IntVar(&f.together, "together", 1, "mean length of the runs of consecutive pages; 1 is a shuffled pool")
	c.Flags().IntVar(&f.queued, "queued", 0, fmt.Sprintf("granted requests of %d tokens that wait in prefill's queue", hostbench.QueuedTokens))
	c.Flags().Float64Var(&f.seconds, "seconds", hostSeconds, "CPU time for each row")
	c.Flags().StringVar(&f.profile, "profile", "", "directory for a pprof profile of each row")
	return c
}

func (f *benchHostFlags) check() error {
	err := cmp.Or(require(f.seconds > 0 && f.seconds <= benchSecondsMax, "seconds", f.seconds, "more than 0 and at most %d", benchSecondsMax),
		require(len(f.cases) > 0, "cases", "empty", "at least one case"),
		oneOf("path", f.path, string(paths.Direct), string(paths.Ring), string(paths.Peer)),
		inRange("chunk", f.chunk, 0, hostbench.PoolTokens),
		inRange("queued", f.queued, 0, hostbench.QueuedMost),
		inRange("together", f.together, 1, hostbench.PoolTokens))
	for _, name := range f.cases {
		err = cmp.Or(err, oneOf("cases", name, hostCases()...))
	}
	for _, tokens := range f.tokens {
		err = cmp.Or(err, inRange("tokens", tokens, 1, hostbench.PoolTokens))
	}
	return err
}

func (f *benchHostFlags) run(ctx context.Context, c *cobra.Command) error {
	if err := f.check(); err != nil {
		return err
	}
	var result hostbench.Result
	cases := f.namedCases(c.Flags().Changed)
	if slices.ContainsFunc([]string{"example", "model", "prefill", "decode"}, c.Flags().Changed) {
		own, notes, err := f.deployment(c)
		if err != nil {
			return err
		}
		cases, result.Notes = []hostbench.Case{own}, notes
	}
	if f.profile != "" {
		if err := os.MkdirAll(f.profile, 0o755); err != nil {
			return fmt.Errorf("--profile: %w", err)
		}
	}
	var err error
	for _, one := range cases {
		one.Queued = f.queued
		if err = f.measure(ctx, c.ErrOrStderr(), one, len(cases)*len(one.Lengths), &result); err != nil {
			err = fmt.Errorf("%s: %w", one.Name, err)
			break
		}
	}
	if len(result.Cases) == 0 {
		return err
	}
	return cmp.Or(err, f.output.print(c.OutOrStdout(), jsonIndented(result), result.WriteText))
}

// namedCases returns the cases of --cases, changed by the flags that are given.
func (f *benchHostFlags) namedCases(given func(flag string) bool) (cases []hostbench.Case) {
	for _, name := range f.cases {
		c := hostbench.Cases()[slices.Index(hostCases(), name)]
		if given("path") {
			c.Path = paths.Path(f.path)
		}
		if given("tokens") {
			c.Lengths, c.AtOnce = f.tokens, 1
		}
		if given("chunk") {
			c.Chunk = f.chunk
		}
		if given("together") {
			c.Pages = hostbench.Scatter{Run: f.together}
		}
		cases = append(cases, c)
	}
	return cases
}

// deployment returns the case of the given deployments, and a note for each side that it has cut down.
func (f *benchHostFlags) deployment(c *cobra.Command) (own hostbench.Case, notes []string, err error) {
	if c.Flags().Changed("cases") {
		return own, nil, errors.New("--cases conflicts with --example, --model, --prefill and --decode: want named cases or a deployment")
	}
	prefill, decode, err := f.read(c)
	if err != nil {
		return own, nil, err
	}
	if err := requireCompatible(c, prefill, decode); err != nil {
		return own, nil, err
	}
	oneHost := func(side string, d *kv.Deployment) kv.Deployment {
		small, cut := hostbench.OneHost(*d)
		if cut {
			notes = append(notes, fmt.Sprintf("%s spans several hosts, and was cut down to one: %s.", side, describe(&small)))
		}
		return small
	}
	own = hostbench.Case{
		Name: cmp.Or(f.example, prefill.Model.ID), Prefill: oneHost("Prefill", prefill), Decode: oneHost("Decode", decode),
		Path: paths.Path(f.path), Pages: hostbench.Scatter{Run: f.together}, Lengths: f.tokens, Chunk: f.chunk, AtOnce: 1,
	}
	return own, notes, nil
}

// measure adds a row for each length of a case, until one fails. rows is their number in all cases.
func (f *benchHostFlags) measure(ctx context.Context, progress io.Writer, c hostbench.Case, rows int, result *hostbench.Result) (err error) {
	pair, err := hostbench.Start(ctx, c)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, pair.Close()) }()
	budget := time.Duration(f.seconds * float64(time.Second))
	for _, tokens := range c.Lengths {
		fmt.Fprintf(progress, "%d of %d: measuring %s with %d tokens for %s of CPU time\n", len(result.Cases)+1, rows, c.Name, tokens, budget)
		row, profile, err := pair.Measure(ctx, tokens, budget)
		if err != nil {
			return err
		}
		result.Cases = append(result.Cases, row)
		if f.profile == "" {
			continue
		}
		name := url.PathEscape(c.Name) // a model's ID may have a slash
		if len(c.Lengths) > 1 {
			name += fmt.Sprint("-", tokens)
		}
		if err := os.WriteFile(filepath.Join(f.profile, name+".pprof"), profile, 0o666); err != nil {
			return fmt.Errorf("--profile: %w", err)
		}
	}
	return nil
}
