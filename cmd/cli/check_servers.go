package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"kvferry/cmd/cli/servers"
	"kvferry/kv"
)

// serverFlags holds the commands of two servers of an engine.
type serverFlags struct {
	engine          string
	prefill, decode servers.Command
	anyModel        bool
}

const serversHelp = `With --engine, check takes the servers' own flags, or their whole commands, and ignores the
flags that do not affect the KV cache. It reports what KVFerry's plugin would refuse, and what
would keep the two servers from pairing. --model may be left out if the commands name it.
With --engine it may also be a folder with a config.json, or a name in the hub's cache.`

// unseen says what the flags of a server do not show.
const unseen = `The servers also compare what flags do not show, such as their weights and the scales of a quantized cache.
Variables that the commands do not set, and another version of the engine, can change a cache too.`

func (f *serverFlags) add(c *cobra.Command) {
	c.Flags().StringVar(&f.engine, "engine", "", "vllm or sglang: judge two servers by their own flags")
	c.Flags().StringVar(&f.prefill.Flags, "prefill-flags", "", "with --engine: the flags of the prefill server")
	c.Flags().StringVar(&f.decode.Flags, "decode-flags", "", "with --engine: the flags of the decode server")
	c.Flags().StringVar(&f.prefill.GPU, "prefill-gpu", "", "with --engine: prefill's GPU type, such as h200, gb200 or mi300x (default: decode's, or "+servers.DefaultGPU+")")
	c.Flags().StringVar(&f.decode.GPU, "decode-gpu", "", "with --engine: decode's GPU type (default: prefill's)")
	c.Flags().BoolVar(&f.anyModel, "allow-unknown-model", false, "with --engine: judge only the flags of a model that is neither built in nor on this machine")
}

// used reports whether the user has asked for this form of the command.
func (f *serverFlags) used(c *cobra.Command) bool {
	return slices.ContainsFunc([]string{"engine", "prefill-flags", "decode-flags", "prefill-gpu", "decode-gpu", "allow-unknown-model"}, c.Flags().Changed)
}

func (f *serverFlags) run(c *cobra.Command, model string, o output) (err error) {
	if f.engine == "" {
		err = errors.New("--engine is missing: want vllm or sglang, whose flags --prefill-flags and --decode-flags hold")
	}
	for _, flag := range []string{"prefill", "decode", "example"} {
		if c.Flags().Changed(flag) {
			err = errors.Join(err, fmt.Errorf("--%s conflicts with --engine, which takes --prefill-flags and --decode-flags", flag))
		}
	}
	if err != nil {
		return err
	}
	v, err := servers.Judge(f.engine, model, f.prefill, f.decode)
	if err != nil {
		return err
	}
	if v.Unfound != nil && !f.anyModel {
		return fmt.Errorf("%w\nname its folder with --model, or judge only the flags with --allow-unknown-model", v.Unfound)
	}
	verdict := checkOf(v.Fit, v.Reasons, v.Warnings)
	verdict.Unchecked = v.Unchecked
	err = o.print(c.OutOrStdout(), jsonIndented(verdict), func(w io.Writer) { writeVerdict(w, v) })
	if err == nil && len(v.Reasons) > 0 {
		return exitCode(exitImpossible)
	}
	return err
}

func writeVerdict(w io.Writer, v *servers.Verdict) {
	fmt.Fprintf(w, "prefill  %s\ndecode   %s\n\n", serverLine(v.Prefill), serverLine(v.Decode))
	var unchecked []kv.Reason
	for _, text := range v.Unchecked {
		unchecked = append(unchecked, kv.Reason{Text: text})
	}
	if len(v.Reasons) > 0 {
		writeReasons(w, v.Reasons)
		writeList(w, "\nNot checked", unchecked, "")
		writeList(w, "\nWarnings", v.Warnings, "")
		return
	}
	if len(unchecked) > 0 {
		fmt.Fprint(w, "What could be checked works together.\n\n")
	} else {
		fmt.Fprint(w, "These deployments work together.\n\n")
	}
	writeList(w, "Not checked", unchecked, "\n")
	writeList(w, "Warnings", v.Warnings, "\n")
	if v.Unswitched {
		fmt.Fprintln(w, "Neither command names KVFerry. This is the verdict for when both do.")
	}
	fmt.Fprintln(w, unseen)
}

// serverLine summarizes what was read from a server's flags.
func serverLine(s servers.Side) string {
	line := fmt.Sprintf("%s: attention tp %d, pp %d, dp %d", s.Model.ID, s.TP, s.PP, s.DP)
	if s.CP > 1 {
		line += fmt.Sprintf(", %s %d", map[kv.Split]string{kv.Copies: "cp", kv.Interleaved: "dcp"}[s.Split], s.CP)
	}
	return line + ", " + s.Cache
}
