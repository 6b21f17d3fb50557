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

type rankJSON struct {
	TP int `json:"tp"`
	PP int `json:"pp"`
	CP int `json:"cp,omitempty"`
}

func rankOf(r kv.Rank) rankJSON { return rankJSON{TP: r.TP, PP: r.PP, CP: r.CP} }

func (r rankJSON) String() string {
	s := fmt.Sprintf("pp %d tp %d", r.PP, r.TP)
	if r.CP > 0 {
		s += fmt.Sprintf(" cp %d", r.CP)
	}
	return s
}

type reasonJSON struct {
	Field     string `json:"field"`
	Component string `json:"component"`
	Prefill   string `json:"prefill"`
	Decode    string `json:"decode"`
	Text      string `json:"text"`
}

type receiverJSON struct {
	Rank    rankJSON   `json:"rank"`
	Writers []rankJSON `json:"writers"`
}

type checkJSON struct {
	Compatible bool           `json:"compatible"`
	Reasons    []reasonJSON   `json:"reasons"`
	Warnings   []reasonJSON   `json:"warnings,omitempty"` // unsent data and avoidable costs
	Receivers  []receiverJSON `json:"receivers"`
	Unchecked  []string       `json:"unchecked,omitempty"` // only with --engine
}

// checkOfDeployments ends the help topic on deployments.
const checkOfDeployments = `"kvferry check" warns if two deployments fit, but have:
  - a component that only one side has
  - an incomplete last row that is not sent
  - copies smaller than 512 bytes
  - writers that send much more than the others
  - two page sizes of which neither divides the other

Its output covers the first data-parallel rank of each side. If several ranks hold the same
data, the receiver's position or the room number selects the writer. The output shows room 0.`

func newCheckCommand() *cobra.Command {
	var f deploymentFlags
	var servers serverFlags
	c := &cobra.Command{
		Use:   "check {--engine E --model M --prefill-flags=F --decode-flags=F | --prefill P --decode D}",
		Short: "Check whether two deployments work together, and show what each rank sends",
		Long: `Check reports whether a prefill and a decode deployment work together, without starting
either. If they do not, it lists every reason.

` + serversHelp + `

With --prefill and --decode, check judges only the geometry of two caches, whatever engine
holds them. If they fit, it lists the writers of each decode rank and what they send.
` + deploymentHelp + `

Exit codes: 0 if the deployments work together; 1 if either is malformed; 2 if both are
well-formed but cannot work.`,
		Example: `  kvferry check --engine vllm --model qwen3-32b --prefill-flags='-tp 2' --decode-flags='-tp 4'
  kvferry check --engine sglang --model deepseek-r1 --prefill-flags='--tp 8' --decode-flags='--tp 16 --dp 16 --enable-dp-attention'
  kvferry check --prefill prefill.yaml --decode decode.yaml
  kvferry check --model llama-3.1-70b --prefill tp=2,pp=2,page=16 --decode tp=4,page=64,layout=hnd
  kvferry check --model deepseek-v3 --prefill tp=8 --decode prod.yaml -o json`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if servers.used(c) {
				return servers.run(c, f.model, f.output)
			}
			prefill, decode, err := f.read(c)
			if err != nil {
				return err
			}
			fit := kv.MatchDeployments(prefill, decode, 1, 1).ByPosition()
			var textErr error
			err = f.output.print(c.OutOrStdout(), jsonIndented(checkOf(fit, fit.Reasons(), append(fit.Unsent(0), fit.Warnings()...))), func(w io.Writer) {
				fmt.Fprintf(w, "prefill  %s%s\ndecode   %s%s\n\n", headline(prefill), notGiven(prefill), headline(decode), notGiven(decode))
				textErr = writeCheck(w, fit, &decode.Model)
			})
			if err == nil && !fit.Compatible() {
				return exitCode(exitImpossible)
			}
			return cmp.Or(err, textErr)
		},
	}
	f.add(c)
	servers.add(c)
	return c
}

// checkOf builds the JSON output. Empty lists are encoded as [], not as null.
func checkOf(fit *kv.Fit, reasons, warnings []kv.Reason) checkJSON {
	out := checkJSON{Compatible: len(reasons) == 0, Reasons: []reasonJSON{}, Receivers: []receiverJSON{}}
	for _, r := range reasons {
		out.Reasons = append(out.Reasons, reasonJSON{r.Field, r.Component, r.Prefill, r.Decode, r.Text})
	}
	for _, r := range warnings {
		out.Warnings = append(out.Warnings, reasonJSON{r.Field, r.Component, r.Prefill, r.Decode, r.Text})
	}
	if !out.Compatible || fit == nil {
		return out
	}
	for _, r := range fit.Receivers(kv.Route{}) {
		receiver := receiverJSON{Rank: rankOf(r), Writers: []rankJSON{}}
		for _, w := range fit.Candidates(kv.Route{}, r) {
			// Like "kvferry plan", omit a writer that sends only the metadata row. The text output of
			// "kvferry check" does list such a writer.
			if p, err := fit.Pair(kv.Route{}, w, r, 0, sampleLength); err == nil && len(p.Boxes) > 0 {
				receiver.Writers = append(receiver.Writers, rankOf(w))
			}
		}
		out.Receivers = append(out.Receivers, receiver)
	}
	return out
}

// sampleLength is a request length at which every component and every rank has data. It spans many
// pages. It is a prime, because a slot component with RowTokens above 1 has data only if the length is
// not a multiple of RowTokens.
const sampleLength = 1<<30 + 3

// describe summarizes the parallelism and layout of a deployment in one line.
func describe(d *kv.Deployment) string {
	s := fmt.Sprintf("tp %d, pp %d, dp %d", d.TP, d.PP, d.DP)
	if d.DPAttention {
		s += fmt.Sprintf(" (dp attention: tp %d in each)", d.TP/d.DP)
	}
	if d.CP > 1 {
		s += fmt.Sprintf(", cp %d (%s", d.CP, d.Split)
		if d.StateOverCP && slices.ContainsFunc(d.Model.Components, func(c kv.Component) bool { return c.Kind == kv.Slot }) {
			s += ", state by heads"
		}
		s += ")"
	}
	s += fmt.Sprintf(", pages of %d tokens, %s", d.PageTokens, d.Layout)
	if d.PageAlign > 1 {
		s += fmt.Sprintf(", page_align %d", d.PageAlign)
	}
	return s
}

func writeReasons(w io.Writer, reasons []kv.Reason) {
	writeList(w, "These deployments cannot work together, for "+report.Count(len(reasons), "reason"), reasons, "")
}

// writeList prints a title and one line per reason, followed by the argument `end`. It prints nothing
// if there are no reasons.
func writeList(w io.Writer, title string, reasons []kv.Reason, end string) {
	if len(reasons) == 0 {
		return
	}
	fmt.Fprintf(w, "%s:\n", title)
	for _, r := range reasons {
		fmt.Fprintf(w, "  - %s\n", r.Text)
	}
	fmt.Fprint(w, end)
}

// headline returns the text of describe, with the model and the total number of ranks. It includes the
// total because SGLang and vLLM count ranks differently.
func headline(d *kv.Deployment) string {
	ranks := d.TP * d.PP * max(1, d.CP)
	if !d.DPAttention {
		ranks *= d.DP
	}
	return fmt.Sprintf("%s: %s: %s", d.Model.ID, describe(d), report.Count(ranks, "rank"))
}

// writeCheck prints the text output. model is the decode side's model.
func writeCheck(w io.Writer, fit *kv.Fit, model *kv.Model) error {
	if !fit.Compatible() {
		writeReasons(w, fit.Reasons())
		return nil
	}
	fmt.Fprint(w, "These deployments work together. That judges only the geometry of their caches:\n"+
		"for what the plugins for vLLM and SGLang refuse, give --engine and the servers' flags.\n\n")
	writeList(w, "Not all of a request is sent", fit.Unsent(0), "\n")
	writeList(w, "Avoidable transfer costs", fit.Warnings(), "\n")
	ranges := sharesPages(fit.Prefill()) || sharesPages(fit.Decode())
	t := newColumns(w, "RECEIVER\tWRITER\tSENDS\tLAYERS\tHEADS\tBYTES/TOKEN")
	for _, r := range fit.Receivers(kv.Route{}) {
		for _, writer := range fit.Candidates(kv.Route{}, r) {
			p, err := fit.Pair(kv.Route{}, writer, r, 0, sampleLength)
			if err != nil {
				return err
			}
			for _, l := range linesOf(p, model, ranges) {
				fmt.Fprintf(t, "%s\t%s\t%s\n", rankOf(r), rankOf(writer), l)
			}
		}
	}
	return t.Flush()
}

// sharesPages reports whether the CP ranks split a request into ranges of pages.
func sharesPages(i *kv.Instance) bool { return i.CP > 1 && i.Split == kv.PageRanges }

// linesOf returns the table rows for one writer. Components with the same layers, heads and token
// range share a row. ranges is set if either side splits requests into ranges of pages.
func linesOf(p *kv.Pair, m *kv.Model, ranges bool) []string {
	type line struct {
		names         []string
		layers, heads string
		part          string // the part of the request; empty for all tokens
		bytes         float64
	}
	var lines []*line
	for _, b := range p.Boxes {
		layers, heads := kv.FormatLayers(b.Layers), b.Heads.String()
		bytes, part := float64(uint64(len(b.Layers))*uint64(b.Heads.High-b.Heads.Low)*b.RowBytes), ""
		n := slices.IndexFunc(m.Components, func(c kv.Component) bool { return c.Name == b.Component })
		if c := &m.Components[n]; c.Kind == kv.Slot {
			bytes, part = bytes*float64(b.Rows), "once"
		} else {
			bytes *= float64(b.Width) / (float64(max(1, c.RowTokens)) * float64(b.Step))
			if c.Chunked {
				part = fmt.Sprintf("last chunk of %d", c.Window)
			} else if c.Window > 0 {
				part = fmt.Sprintf("last %d", c.Window)
			} else if ranges {
				part = "only pages that both ranks hold"
			}
		}
		k := slices.IndexFunc(lines, func(l *line) bool { return l.layers == layers && l.heads == heads && l.part == part })
		if k < 0 {
			k = len(lines)
			lines = append(lines, &line{layers: layers, heads: heads, part: part})
		}
		if !slices.Contains(lines[k].names, b.Component) { // a component can have several boxes
			lines[k].names = append(lines[k].names, b.Component)
		}
		lines[k].bytes += bytes
	}
	var out []string
	for _, l := range lines {
		bytes := strconv.FormatFloat(l.bytes, 'f', -1, 64)
		if l.bytes != math.Trunc(l.bytes) {
			bytes = strconv.FormatFloat(l.bytes, 'f', 1, 64)
		}
		if l.part != "" {
			bytes += " (" + l.part + ")"
		}
		out = append(out, fmt.Sprintf("%s\t%s\t%s\t%s", strings.Join(l.names, ", "), l.layers, l.heads, bytes))
	}
	if p.Meta {
		out = append(out, "metadata row\t-\t-\t-")
	}
	return out
}

// notGiven returns a note on the fields that took their defaults, or "" if there are none.
func notGiven(d *kv.Deployment) string {
	switch len(d.Assumed) {
	case 0:
		return ""
	case 1:
		return " (" + d.Assumed[0] + " was not given)"
	}
	return " (" + strings.Join(d.Assumed, " and ") + " were not given)"
}
