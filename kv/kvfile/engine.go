package kvfile

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"kvferry/kv"
)

// engineNames lists the engines whose flags convertSizes understands.
var engineNames = []string{"sglang", "vllm"}

func parseEngine(s string) (string, error) {
	if name := strings.ToLower(s); slices.Contains(engineNames, name) {
		return name, nil
	}
	return "", fmt.Errorf("got %q, want one of %s", s, strings.Join(engineNames, ", "))
}

// convertSizes converts an engine's parallelism flags to KVFerry's sizes. In KVFerry a stage has tp ×
// cp ranks. A dcp of 1 is the same as no dcp.
//
// In SGLang, tp already includes all context-parallel ranks.
//
// In vLLM, tp includes the dcp ranks but not the cp ranks. Both dcp and cp interleave tokens. Each dp
// rank has its own tp ranks, even with dp attention.
func (d *draft) convertSizes() error {
	if d.engine == "vllm" {
		d.DPAttention = false
	}
	if d.dcp > 1 {
		if d.CP > 1 {
			return errors.New("dcp and cp are both set, want one: both split the tokens among ranks")
		}
		if d.hasSplit && d.Split.Turn() == 0 {
			return fmt.Errorf("cp_split is %s, want tokens or tokens/N because dcp is set", d.Split)
		}
		d.CP = d.dcp
	}
	if !d.hasSplit && (d.dcp > 1 || d.engine == "vllm") {
		d.Split = kv.Interleaved
	}
	if d.engine == "" || d.CP <= 1 || d.engine == "vllm" && d.dcp <= 1 {
		return nil
	}
	shares := d.CP
	if d.DPAttention {
		shares *= max(1, d.DP)
	}
	if d.TP%shares != 0 {
		return fmt.Errorf("tp %d is not a multiple of the %d ranks for dp attention and context parallelism, which %s counts within tp", d.TP, shares, d.engine)
	}
	if d.dcp > 1 {
		if err := d.checkDCP(); err != nil {
			return err
		}
		d.StateOverCP = true
	}
	d.TP /= d.CP
	return nil
}

// checkDCP rejects a dcp that the engine cannot run. Engines split tokens only among ranks that would
// otherwise hold the same heads. This rule does not apply to per-request state (kv.Slot components):
// its heads stay divided over all tp ranks, including the dcp ranks.
//
// checkDCP also rejects dcp if a component has several tokens per row, because KVFerry does not know
// how engines divide such a component among the dcp ranks.
func (d *draft) checkDCP() error {
	tp := d.TP
	if d.DPAttention {
		tp /= max(1, d.DP)
	}
	for _, c := range d.Model.Components {
		switch {
		case c.RowTokens > 1:
			return fmt.Errorf("dcp: KVFerry does not know how %s splits `%s`, which has %d tokens per row: describe the shards in Go", d.engine, c.Name, c.RowTokens)
		case c.Kind == kv.Paged && c.Heads*d.CP > tp:
			return fmt.Errorf("dcp %d needs that many ranks per head, but tp %d has only %d for each of the %d heads of `%s`: %s rejects this",
				d.CP, tp, max(1, tp/c.Heads), c.Heads, c.Name, d.engine)
		}
	}
	return nil
}
