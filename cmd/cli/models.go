package cli

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"kvferry/internal/report"
	"kvferry/kv"
)

// componentJSON is a component in the notation of deployment files.
type componentJSON struct {
	Name      string `json:"name"`
	Kind      string `json:"kind"`
	Layers    string `json:"layers"`
	Heads     int    `json:"heads"`
	HeadBytes uint64 `json:"head_bytes"`
	DType     string `json:"dtype"`
	Optional  bool   `json:"optional,omitempty"`
	RowTokens uint32 `json:"row_tokens,omitempty"`
	OpenRow   bool   `json:"open_row,omitempty"`
	Window    uint64 `json:"window,omitempty"`
	Chunked   bool   `json:"chunked,omitempty"`
	SlotRows  uint32 `json:"slot_rows,omitempty"`
	Tensor    string `json:"tensor,omitempty"`
	Layout    string `json:"layout,omitempty"`
	PageAlign uint64 `json:"page_align,omitempty"`
}

type modelJSON struct {
	Name            string          `json:"name"`
	Components      []componentJSON `json:"components"`
	Layers          int             `json:"layers"` // see cachedLayers
	BytesPerToken   float64         `json:"bytes_per_token"`
	BytesPerRequest uint64          `json:"bytes_per_request"`
	Tokens          uint64          `json:"tokens"`
}

// sideJSON is one side of an example in the notation of deployment files.
type sideJSON struct {
	Instances int `json:"instances"` // 0 if unspecified
	Parallel  struct {
		TP          int  `json:"tp"`
		PP          int  `json:"pp"`
		DP          int  `json:"dp"`
		DPAttention bool `json:"dp_attention,omitempty"`
	} `json:"parallel"`
	PageTokens uint32 `json:"page_tokens"`
	Layout     string `json:"layout"`
}

type exampleJSON struct {
	ID      string   `json:"id"`
	Model   string   `json:"model"`
	Prefill sideJSON `json:"prefill"`
	Decode  sideJSON `json:"decode"`
	Fits    bool     `json:"fits"`
	Note    string   `json:"note"`
}

type modelsJSON struct {
	Models   []modelJSON   `json:"models"`
	Examples []exampleJSON `json:"examples"`
}

func newModelsCommand() *cobra.Command {
	var tokens int64
	var output output
	c := &cobra.Command{
		Use:   "models [NAME]",
		Short: "List the built-in models and example deployments",
		Long: `Models lists the values that --model and --example accept: the built-in models, and
published deployments of them. Given a name, it shows that model or example in detail.

  LAYERS         the layers that cache anything
  BYTES/TOKEN    the bytes that each token adds permanently
  BYTES/REQUEST  the bytes of a request of N tokens, including sliding windows and state
  FITS           whether the caches of the two sides fit; "kvferry check --example" has details

Components in brackets belong to a draft model and are not included in the totals.

Exit codes: 0 on success; 1 if there is no such model or example.`,
		Example: `  kvferry models
  kvferry models gemma-3-27b --tokens 32768
  kvferry models user-glm5.1-pp4
  kvferry models deepseek-v3 -o json`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			models, examples, err := chosen(args)
			if err := cmp.Or(inRange("tokens", tokens, 1, math.MaxInt32), err); err != nil {
				return err
			}
			return output.print(c.OutOrStdout(), jsonIndented(modelsOf(models, examples, uint64(tokens))), func(w io.Writer) {
				if len(args) == 0 {
					writeModels(w, models, examples, uint64(tokens))
				} else {
					writeOne(w, &models[0], examples, uint64(tokens))
				}
			})
		},
	}
	c.Flags().Int64Var(&tokens, "tokens", 8192, "tokens of the request (N), at least 1")
	output.add(c)
	return c
}

// chosen returns the named model, or the named example with its model. Without a name it returns all
// models and examples.
func chosen(args []string) ([]kv.Model, []kv.Example, error) {
	if len(args) == 0 {
		return kv.Models(), kv.Examples(), nil
	}
	if m, ok := kv.LookupModel(args[0]); ok {
		return []kv.Model{m}, nil, nil
	}
	if e, ok := kv.LookupExample(args[0]); ok {
		m, _ := kv.LookupModel(e.Prefill.Model.ID)
		return []kv.Model{m}, []kv.Example{e}, nil
	}
	return nil, nil, fmt.Errorf("there is no model and no example %q: kvferry models lists them", args[0])
}

// modelsOf builds the JSON output. Empty lists are encoded as [], not as null.
func modelsOf(models []kv.Model, examples []kv.Example, tokens uint64) modelsJSON {
	out := modelsJSON{Models: []modelJSON{}, Examples: []exampleJSON{}}
	for i := range models {
		m := &models[i]
		j := modelJSON{Name: m.ID, Layers: len(cachedLayers(m)), BytesPerToken: m.TokenBytes(), BytesPerRequest: m.RequestBytes(tokens), Tokens: tokens}
		for _, c := range m.Components {
			j.Components = append(j.Components, componentJSON{
				Name: c.Name, Kind: c.Kind.String(), Layers: kv.FormatLayers(c.Layers), Heads: c.Heads, HeadBytes: c.HeadBytes, DType: c.DType.String(),
				Optional: c.Optional, RowTokens: c.RowTokens, OpenRow: c.OpenRow, Window: c.Window, Chunked: c.Chunked, SlotRows: c.SlotRows, Tensor: c.Tensor,
				Layout: string(c.Layout), PageAlign: c.PageAlign,
			})
		}
		out.Models = append(out.Models, j)
	}
	for i := range examples {
		e := &examples[i]
		out.Examples = append(out.Examples, exampleJSON{
			ID: e.ID, Model: e.Prefill.Model.ID, Fits: works(e), Note: e.Note,
			Prefill: sideOf(&e.Prefill, e.PrefillInstances), Decode: sideOf(&e.Decode, e.DecodeInstances),
		})
	}
	return out
}

func sideOf(d *kv.Deployment, instances int) sideJSON {
	s := sideJSON{Instances: instances, PageTokens: d.PageTokens, Layout: string(d.Layout)}
	s.Parallel.TP, s.Parallel.PP, s.Parallel.DP, s.Parallel.DPAttention = d.TP, d.PP, d.DP, d.DPAttention
	return s
}

// works reports whether the two sides of an example are compatible.
func works(e *kv.Example) bool {
	return kv.MatchDeployments(&e.Prefill, &e.Decode, 1, 1).Compatible()
}

// cachedLayers returns the layers that cache anything, excluding those of a draft model.
func cachedLayers(m *kv.Model) []int {
	var all []int
	for _, c := range m.Components {
		if !c.Optional {
			all = append(all, c.Layers...)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// cached lists a model's tensors by name. A draft model appears as one name in brackets.
func cached(m *kv.Model) string {
	var names []string
	for _, c := range m.Components {
		name := c.Name
		if c.Tensor != "" {
			name = c.Tensor
		}
		if c.Optional {
			name, _, _ = strings.Cut(name, ".")
			name = "[" + name + "]"
		}
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}

// keeps describes which part of a request a component stores.
func keeps(c *kv.Component) string {
	rows := "1 row"
	if c.SlotRows > 1 {
		rows = fmt.Sprintf("%d rows", c.SlotRows)
	}
	switch {
	case c.Kind == kv.Slot && c.RowTokens > 1:
		return fmt.Sprintf("%s for an incomplete group of %d tokens", rows, c.RowTokens)
	case c.Kind == kv.Slot:
		return rows + " per request"
	case c.Chunked:
		return fmt.Sprintf("the last chunk of %d tokens", c.Window)
	case c.Window > 0:
		return fmt.Sprintf("the last %d tokens", c.Window)
	case c.OpenRow:
		return fmt.Sprintf("1 row per %d tokens, rounded up", c.RowTokens)
	case c.RowTokens > 1:
		return fmt.Sprintf("1 row per %d tokens", c.RowTokens)
	}
	return "all tokens"
}

// perToken formats the bytes per token, which can be fractional if a row covers several tokens.
func perToken(n float64) string {
	n = math.Round(n*100) / 100
	whole := uint64(n)
	if n == float64(whole) {
		return report.Grouped(whole)
	}
	return report.Grouped(whole) + strings.TrimPrefix(strconv.FormatFloat(n-float64(whole), 'f', 2, 64), "0")
}

// shortOf formats one side of an example as a short form.
func shortOf(d *kv.Deployment, instances int) string {
	var s strings.Builder
	if instances > 1 {
		fmt.Fprintf(&s, "%d x ", instances)
	}
	fmt.Fprintf(&s, "tp=%d", d.TP)
	if d.PP > 1 {
		fmt.Fprintf(&s, ",pp=%d", d.PP)
	}
	if d.DP > 1 {
		fmt.Fprintf(&s, ",dp=%d", d.DP)
	}
	if d.DPAttention {
		s.WriteString(",dp_attention=true")
	}
	fmt.Fprintf(&s, ",page=%d,layout=%s", d.PageTokens, d.Layout)
	return s.String()
}

func writeModels(w io.Writer, models []kv.Model, examples []kv.Example, tokens uint64) {
	t := newColumns(w, "NAME\tCACHE\tLAYERS\tBYTES/TOKEN\tBYTES/REQUEST")
	for i := range models {
		m := &models[i]
		fmt.Fprintf(t, "%s\t%s\t%d\t%s\t%s\n", m.ID, cached(m), len(cachedLayers(m)), perToken(m.TokenBytes()), report.Bytes(m.RequestBytes(tokens)))
	}
	t.Flush()
	fmt.Fprintf(w, "\nA request has %s tokens.\n\n", report.Grouped(tokens))
	t = newColumns(w, "ID\tMODEL\tPREFILL\tDECODE\tFITS")
	for i := range examples {
		e := &examples[i]
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\n", e.ID, e.Prefill.Model.ID,
			shortOf(&e.Prefill, e.PrefillInstances), shortOf(&e.Decode, e.DecodeInstances), yesOrNo(works(e)))
	}
	t.Flush()
}

func yesOrNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// writeOne prints the given examples, and then the model in detail.
func writeOne(w io.Writer, m *kv.Model, examples []kv.Example, tokens uint64) {
	for i := range examples {
		e := &examples[i]
		fmt.Fprintf(w, "%s: %s\nprefill  %s\ndecode   %s\nfits     %s\n\n", e.ID, e.Note,
			shortOf(&e.Prefill, e.PrefillInstances), shortOf(&e.Decode, e.DecodeInstances), yesOrNo(works(e)))
	}
	fmt.Fprintf(w, "%s: %d layers, %s bytes per token, %s bytes per request of %s tokens\n\n",
		m.ID, len(cachedLayers(m)), perToken(m.TokenBytes()), report.Grouped(m.RequestBytes(tokens)), report.Grouped(tokens))
	t := newColumns(w, "COMPONENT\tKEEPS\tHEADS\tHEAD_BYTES\tDTYPE\tBYTES/REQUEST\tLAYERS")
	for _, c := range m.Components {
		name, alone := c.Name, c
		alone.Optional = false
		if c.Optional {
			name = "[" + name + "]"
		}
		bytes := (&kv.Model{Components: []kv.Component{alone}}).RequestBytes(tokens)
		fmt.Fprintf(t, "%s\t%s\t%d\t%d\t%s\t%s\t%s\n", name, keeps(&c), c.Heads, c.HeadBytes, c.DType, report.Grouped(bytes), kv.FormatLayers(c.Layers))
	}
	t.Flush()
}
