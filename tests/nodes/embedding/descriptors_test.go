package embedding

import (
	"errors"
	"testing"

	"kvferry/node"
	"kvferry/node/nodetest"
)

// fromTwoStages moves a room from two pipeline stages to one, and checks every row.
func fromTwoStages(t *testing.T, c *nodetest.Cluster, prefill, decode node.EngineConfig) {
	x := pair{d: c.Decode(decode)}
	prefill.Deployment.PP = 2
	var sent []<-chan error
	for stage := range 2 {
		prefill.Rank.PP = stage
		sent = append(sent, (&pair{p: c.Prefill(prefill)}).send(t.Context(), 1, fill))
	}
	check(t, errors.Join(<-x.receive(t.Context(), 1, verify), <-sent[0], <-sent[1]))
}

// Mori says: Destination KV descriptors do not match prefill pp configuration
func TestADraftAtPrefillAloneIsLeftOut(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		prefill := small(false)
		model := &prefill.Deployment.Model
		model.Components = append(model.Components,
			node.Component{Name: "draft.k", Kind: node.Paged, Layers: []int{2}, Heads: 2, HeadBytes: 32, DType: node.BF16, Optional: true})
		fromTwoStages(t, c, prefill, small(false))
	})
}

// Mori says: KV memory descriptors are empty on prefill side
func TestAStageWithoutAttentionSendsItsState(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		hybrid := func() node.EngineConfig {
			config := small(false)
			config.Deployment.Model.Components[0].Layers = []int{2, 3}
			config.Deployment.Model.Components[1].Layers = []int{3}
			return config
		}
		fromTwoStages(t, c, hybrid(), hybrid())
	})
}
