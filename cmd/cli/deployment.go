package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"kvferry/kv"
	"kvferry/kv/kvfile"
)

// deploymentFlags selects the deployments of both sides.
type deploymentFlags struct {
	model, prefill, decode string
	example                string
	output                 output
}

const deploymentHelp = `A deployment is a file, or a short form such as tp=2,page=16: see "kvferry help deployments".`

// newDeploymentsTopic returns a command that only has help.
func newDeploymentsTopic() *cobra.Command {
	return &cobra.Command{Use: "deployments", Short: "The format of deployment files and short forms", Long: deploymentsTopic}
}

const deploymentsTopic = `The commands check, plan, demo and bench plan take deployments in --prefill and --decode.
A deployment is a YAML or JSON file, a short form, or a published example.

A file looks like this:

  model:                     # or a built-in one: "model: llama-3.1-8b"
    id: my-model
    revision: "1"            # optional; must be equal on both sides
    components:
      - {name: k, kind: paged, layers: 32, heads: 8, head_bytes: 256, dtype: bf16}
      - {name: v, kind: paged, layers: 32, heads: 8, head_bytes: 256, dtype: bf16}
  parallel: {tp: 2, pp: 2}   # omitted sizes are 1
  pp_layers: [15, 17]        # layers per pipeline stage; default: as even as possible
  page_tokens: 16
  layout: nhd                # nhd (page, row, head; the default), hnd (page, head, row),
                             # or an explicit order such as page,layer,row,head

"layers" is a count, or a list such as 0-31,40. A component may also have:

  optional: true             # sent only if both sides have the component
  row_tokens: 4              # tokens per row; must divide page_tokens
  open_row: true             # send the last row even if it is not full
  window: 1024               # keep only the last 1024 tokens
  chunked: true              # the window begins at the last multiple of its size
  unsplit: true              # every cp rank holds all tokens, whatever cp_split says
  group: 1                   # a page table of its own, apart from others with this window
  kind: slot                 # each request has slot_rows rows of state; if row_tokens is
                             # set, they hold the state of the tokens after the last
                             # full group of row_tokens
  tensor: conv               # components that name the same tensor share it
  layout: hnd                # layout and page_align can be set per tensor

A deployment may also have:

  parallel: {tp: 16, dp: 16, dp_attention: true}  # tp is the total; each dp rank gets tp/dp
  parallel: {cp: 4, cp_split: tokens}
                             # what each cp rank holds: copies (everything), pages (a
                             # range of pages), tokens (rows dealt to the ranks one at a
                             # time) or tokens/16 (16 rows at a time)
  page_align: 576            # each page starts at a multiple of this many bytes
  slots: 64                  # slots per rank, for slot components
  engine: vllm               # read the sizes as flags of vllm or sglang, where tp can
                             # include the context-parallel ranks

A short form needs --model, which also accepts the names used on model hubs:

  tp=2,pp=2,dp=1,page=16,layout=nhd,pp_layers=15,17,dtype=fp8
  tp=16,dp=16,dp_attention=true,page=64    cp=4,cp_split=pages    engine=vllm,tp=8,dcp=8

The defaults are tp=1, pp=1, dp=1 and layout=nhd; dtype and page depend on the model.
Without engine=, dcp=8 means cp=8,cp_split=tokens.

--example takes the model and both sides from a published deployment. "kvferry models"
lists the models and the examples. docs/kv.md explains every field.

` + checkOfDeployments

// add registers the flags. The current values of f become their defaults.
func (f *deploymentFlags) add(c *cobra.Command) {
	c.Flags().StringVar(&f.model, "model", f.model, "model for short forms, such as llama-3.1-8b (see kvferry models)")
	c.Flags().StringVar(&f.prefill, "prefill", f.prefill, "prefill deployment: a file, or a short form such as tp=2,pp=2,page=16")
	c.Flags().StringVar(&f.decode, "decode", f.decode, "decode deployment: a file or a short form")
	c.Flags().StringVar(&f.example, "example", "", "published deployment, in place of --model, --prefill and --decode (see kvferry models)")
	f.output.add(c)
}

// read returns both deployments, or the errors of both.
func (f *deploymentFlags) read(c *cobra.Command) (prefill, decode *kv.Deployment, err error) {
	if c.Flags().Changed("example") {
		return f.readExample(c)
	}
	prefill, prefillErr := f.readSide("--prefill", f.prefill)
	decode, decodeErr := f.readSide("--decode", f.decode)
	if fmt.Sprint(prefillErr) == fmt.Sprint(decodeErr) {
		decodeErr = nil // both sides share a faulty model or file: report the error only once
	}
	err = errors.Join(prefillErr, decodeErr)
	if err == nil && c.Flags().Changed("model") && f.model != "" && isFile(f.prefill) && isFile(f.decode) {
		err = fmt.Errorf("--model %s is only for short forms, but --prefill %s and --decode %s are files with their own models", f.model, f.prefill, f.decode)
	}
	return prefill, decode, err
}

func (f *deploymentFlags) readSide(flag, value string) (*kv.Deployment, error) {
	switch {
	case value == "":
		return nil, fmt.Errorf("%s is missing: want a deployment file, or a short form such as tp=2,page=16 with --model", flag)
	case isFile(value):
		d, err := kvfile.ReadFile(value)
		if _, ok := errors.AsType[*fs.PathError](err); ok {
			err = fmt.Errorf("%s: %w", flag, err)
		}
		return d, err
	case f.model == "":
		return nil, fmt.Errorf("%s: the short form %q needs --model: kvferry models lists the built-in models", flag, value)
	}
	model, err := kvfile.Model(f.model)
	if err != nil {
		return nil, fmt.Errorf("--model: %w", err)
	}
	d, err := kvfile.ParseShort(model, value)
	if err != nil { // one line per wrong field
		err = errors.New(flag + ": " + strings.ReplaceAll(err.Error(), "\n", "\n"+flag+": "))
	}
	return d, err
}

func (f *deploymentFlags) readExample(c *cobra.Command) (prefill, decode *kv.Deployment, err error) {
	for _, flag := range []string{"model", "prefill", "decode"} {
		if c.Flags().Changed(flag) {
			err = errors.Join(err, fmt.Errorf("--%s conflicts with --example %s, which sets the model and both deployments", flag, f.example))
		}
	}
	e, ok := kv.LookupExample(f.example)
	if !ok {
		var names []string
		for _, e := range kv.Examples() {
			names = append(names, e.ID)
		}
		err = errors.Join(err, fmt.Errorf("--example: there is no example %q, want one of %s", f.example, strings.Join(names, ", ")))
	}
	return &e.Prefill, &e.Decode, err
}

// requireCompatible prints the reasons and returns exitImpossible if the deployments cannot work.
func requireCompatible(c *cobra.Command, prefill, decode *kv.Deployment) error {
	if fit := kv.MatchDeployments(prefill, decode, 1, 1); !fit.Compatible() {
		writeReasons(c.ErrOrStderr(), fit.Reasons())
		return exitCode(exitImpossible)
	}
	return nil
}

// isFile reports whether value is a file name. A value with an equals sign is a short form, unless a
// file of that name exists.
func isFile(value string) bool {
	if !strings.Contains(value, "=") {
		return true
	}
	_, err := os.Stat(value)
	return err == nil
}
