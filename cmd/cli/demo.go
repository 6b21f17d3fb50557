package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"kvferry/cmd/lab/agent"
	"kvferry/cmd/lab/demo"
	"kvferry/internal/hostmem"
	"kvferry/node"
)

type demoFlags struct {
	deploymentFlags
	demo.Config
	provider string
	timeout  time.Duration
}

func newDemoCommand() *cobra.Command {
	f := demoFlags{deploymentFlags: deploymentFlags{model: "llama-3.1-8b", prefill: "tp=2", decode: "tp=1"}}
	c := &cobra.Command{
		Use:   "demo",
		Short: "Start a cluster on this machine, move KV caches through it, and check every byte",
		Long: `Demo starts one prefill instance and one or more decode instances on this machine, with one
process per engine. The nodes find each other by gossip, and then serve a stream of requests.

Prefill fills each room with a pattern derived from the room, component, layer, head and token.
Each decode engine checks the received bytes against that pattern. It also fills the rest of
its memory with canaries, to detect stray writes.

Requests are generated with the lengths and shared prefixes of a published chat trace, scaled
to a tenth. --trace reads them from a Mooncake trace (JSON lines) or an Azure trace (CSV).

The demo shrinks the model and the pools so that it takes about 20 seconds and fits into free
memory. With --layers, --scale or --trace, it prints each size that it has chosen.

` + deploymentHelp + `

Exit codes: 0 if every room completed and every byte was right; 2 if the deployments cannot
work; 1 otherwise.`,
		Example: `  kvferry demo
  kvferry demo --model deepseek-v2-lite --prefill tp=4 --decode tp=2
  kvferry demo --model llama-3.1-70b --prefill tp=4,pp=2,page=16 --decode tp=2,page=64,layout=hnd
  kvferry demo --trace conversation_trace.jsonl --rooms 200 --scale 0.1 -o json
  kvferry demo --flip-byte`,
		Args: cobra.NoArgs,
		RunE: interruptible(f.run),
	}
	f.add(c)
	flags := c.Flags()
	flags.IntVar(&f.DecodeInstances, "decode-instances", 0, "number of decode instances (default: 2 if an instance has one engine, otherwise 1)")
	flags.IntVar(&f.Rooms, "rooms", 0, fmt.Sprintf("number of requests (default: at least %d and enough to move 4 GiB; with --trace, the first %d)", demo.GeneratedRooms, demo.TraceRooms))
	flags.Float64Var(&f.Rate, "rate", 0, "requests per second; 0 sends them as fast as possible, a few at a time")
	flags.Uint64Var(&f.Seed, "seed", 1, "seed for the generated requests and for --flip-byte")
	flags.StringVar(&f.Trace, "trace", "", "read the requests from this file instead of generating them")
	flags.Float64Var(&f.Scale, "scale", 0, fmt.Sprintf("multiplier for token counts (default: %v, or 1 with --trace)", demo.GeneratedScale))
	flags.IntVar(&f.Layers, "layers", 0, "layers of the model (default: as many as memory and 20 seconds allow)")
	flags.BoolVar(&f.FlipByte, "flip-byte", false, "corrupt one byte to show that the check detects it; the exit code is then 1")
	flags.BoolVar(&f.OwnPages, "own-pages", false, "let the engines allocate their pages and name them to their nodes, as SGLang and vLLM do")
	flags.BoolVar(&f.Ring, "ring", false, "like --own-pages, and the engines copy their caches through rings, as on GPUs")
	flags.StringVar(&f.provider, "provider", "", fmt.Sprintf("data transport: %s (default: chosen by the nodes)", strings.Join(node.Providers(), ", ")))
	flags.DurationVar(&f.timeout, "timeout", 5*time.Minute, "time limit for the whole demo")
	return c
}

// check validates the flags. Where Config treats zero as "use the default", check rejects an explicit
// zero. given reports whether the user set a flag.
func (f *demoFlags) check(given func(flag string) bool) error {
	ifGiven := func(ok bool, flag string, got any, want string, args ...any) error {
		return require(ok || !given(flag), flag, got, want, args...)
	}
	return cmp.Or(
		ifGiven(f.DecodeInstances >= 1 && f.DecodeInstances <= 64, "decode-instances", f.DecodeInstances, "1 to 64"),
		ifGiven(f.Rooms >= 1 && f.Rooms <= demo.RoomsMax, "rooms", f.Rooms, "1 to %d", demo.RoomsMax),
		ifGiven(f.Rate >= 0 && f.Rate <= 1e6, "rate", f.Rate, "0 to 1000000"),
		ifGiven(f.Scale > 0 && f.Scale <= 1000, "scale", f.Scale, "more than 0 and at most 1000"),
		ifGiven(f.Layers >= 1, "layers", f.Layers, "at least 1"),
		oneOf("provider", cmp.Or(f.provider, "tcp"), node.Providers()...),
		inThisBuild(f.provider),
		ifGiven(f.timeout > 0, "timeout", f.timeout, "more than 0"),
	)
}

func (f *demoFlags) run(ctx context.Context, c *cobra.Command) error {
	prefill, decode, err := f.read(c)
	if err := cmp.Or(f.check(c.Flags().Changed), err); err != nil {
		return err
	}
	memory, err := hostmem.Free(hostmem.Host)
	if err := cmp.Or(err, requireCompatible(c, prefill, decode)); err != nil {
		return err
	}
	f.Notes = c.OutOrStdout()
	if f.output == "json" {
		f.Notes = c.ErrOrStderr()
	}
	f.Progress = io.Discard
	if term.IsTerminal(int(os.Stderr.Fd())) {
		f.Progress = c.ErrOrStderr()
	}
	plan, err := demo.NewPlan(f.Config, prefill, decode, memory)
	if err != nil {
		return err
	}
	logs, err := os.MkdirTemp("", "kvferry-demo-")
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, f.timeout, fmt.Errorf("the demo took longer than --timeout %v", f.timeout))
	defer cancel()
	result, err := plan.Run(ctx, f.launcher(logs))
	if result != nil {
		err = errors.Join(err, f.output.print(c.OutOrStdout(), jsonIndented(result), func(w io.Writer) {
			fmt.Fprintf(w, "\n%s, prefill %s -> %d x decode %s\n", prefill.Model.ID, describe(prefill), plan.DecodeInstances, describe(decode))
			result.WriteText(w)
		}))
	}
	good := err == nil && result.Failed == 0 && result.WrongBytes == 0
	if good || f.FlipByte && err == nil && result.Failed == 1 && result.WrongBytes > 0 {
		err = os.RemoveAll(logs)
	} else {
		fmt.Fprintf(c.ErrOrStderr(), "The logs of the nodes are in %s\n", logs)
	}
	if err == nil && !good {
		return exitCode(exitFailure)
	}
	return err
}

// launcher runs this program for each node, with a log file in the directory logs.
func (f *demoFlags) launcher(logs string) agent.Launcher {
	return func(name string, args []string) (agent.Process, error) {
		self, err := os.Executable()
		if err != nil {
			return agent.Process{}, err
		}
		log, err := os.Create(filepath.Join(logs, name+".log"))
		if err != nil {
			return agent.Process{}, err
		}
		defer log.Close() // the child has its own descriptor
		if f.provider != "" {
			args = append(args, "--providers", f.provider)
		}
		command := exec.Command(self, args...)
		command.Stderr = log
		return agent.Exec(command)
	}
}
