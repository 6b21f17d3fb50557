package cli

import (
	"fmt"
	"slices"
	"strings"

	"kvferry/kv"
)

// engineWay is how the engine counts whose flags a deployment repeats. KVFerry's sizes are factors: there
// are tp x cp ranks in a stage. Engines count some of them otherwise. "" is KVFerry's own way.
type engineWay string

// engineNames are the engines whose way is known.
var engineNames = []string{"sglang", "vllm"}

func parseEngine(s string) (engineWay, error) {
	if name := strings.ToLower(s); slices.Contains(engineNames, name) {
		return engineWay(name), nil
	}
	return "", fmt.Errorf("engine is %q, want one of %s", s, strings.Join(engineNames, ", "))
}

// count turns the sizes of the engine's flags into those of KVFerry. dcp is the size of decode context
// parallelism, 0 if it is not given; split reports whether cp_split is. SGLang's tp counts all ranks of a stage, context-parallel
// ones among them. So does vLLM's, but for those of prefill context parallelism, which are
// further ranks and take turns too. Each dp rank of vLLM has tp ranks of its own, also with dp attention.
func (e engineWay) count(d *kv.Deployment, dcp int, split bool) error {
	if e == "vllm" {
		d.DPAttention = false
	}
	if dcp == 1 {
		dcp = 0 // one rank shares with no other: the same as none
	}
	if dcp > 0 {
		other := ""
		if d.CP > 1 {
			other = "cp"
		} else if split && d.Split.Turn() == 0 {
			other = "cp_split"
		}
		if other != "" {
			return fmt.Errorf("dcp and %s are there, want one: dcp %d is cp %d with cp_split tokens", other, dcp, dcp)
		}
		d.CP = dcp
	}
	if !split && (dcp > 0 || e == "vllm") {
		d.Split = kv.Interleaved
	}
	if e == "" || d.CP <= 1 || e == "vllm" && dcp == 0 {
		return nil
	}
	shares := d.CP
	if d.DPAttention {
		shares *= max(1, d.DP)
	}
	if d.TP%shares != 0 {
		return fmt.Errorf("tp %d does not divide over %d ranks of dp attention and context parallelism, which %s counts within tp: use a tp that is a multiple", d.TP, shares, e)
	}
	if dcp > 0 {
		if err := e.shared(d); err != nil {
			return err
		}
		d.StateOverCP = true
	}
	d.TP /= d.CP
	return nil
}

// shared refuses decode context parallelism that the engine itself does not take: it shares out the tokens
// between ranks that would hold the same heads. The heads of state stay divided over all ranks.
func (e engineWay) shared(d *kv.Deployment) error {
	tp := d.TP
	if d.DPAttention {
		tp /= max(1, d.DP)
	}
	for _, c := range d.Model.Components {
		switch {
		case c.RowTokens > 1:
			return fmt.Errorf("dcp: how %s shares out `%s`, with one row for %d tokens, is not known here: write the shards in Go", e, c.Name, c.RowTokens)
		case c.Kind == kv.Paged && c.Heads*d.CP > tp:
			return fmt.Errorf("dcp %d wants as many ranks with the same heads, and tp %d has %d for each of the %d heads of `%s`: %s does not start so",
				d.CP, tp, max(1, tp/c.Heads), c.Heads, c.Name, e)
		}
	}
	return nil
}
