package embedding

import (
	"errors"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/node"
	"kvferry/node/nodetest"
)

func TestEachEngineWarnsOnceOfAHashThatItIgnores(t *testing.T) {
	for name, test := range map[string]struct {
		hashes   bool
		hash     string
		warnings int
	}{
		"ignored":  {hash: "prompt", warnings: 2},
		"compared": {hashes: true, hash: "prompt"},
		"none":     {},
	} {
		t.Run(name, func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
				core, logs := observer.New(zap.WarnLevel)
				start := func() *node.Node {
					config := c.Config()
					config.Log = zap.New(core)
					return c.Start(config)
				}
				engine := node.EngineConfig{Model: "llama-3.1-8b", Pages: 1, OwnPages: &node.OwnPages{Hashes: test.hashes}}
				prefill, err := start().AttachPrefill(t.Context(), engine)
				check(t, err)
				decode, err := start().AttachDecode(t.Context(), engine)
				check(t, err)
				for room := uint64(1); room <= 3; room++ {
					sent := make(chan error)
					go func() {
						_, err := prefill.Transfer(t.Context(), node.SendRequest{Room: room, Tokens: 1, Hash: test.hash, Place: node.Place(0)}, nil)
						sent <- err
					}()
					_, err := decode.Transfer(t.Context(), node.ReceiveRequest{Room: room, Length: 1, Hash: test.hash, Place: node.Place(0)}, nil)
					check(t, errors.Join(err, <-sent))
				}
				if got := logs.FilterMessageSnippet("OwnPages.Hashes"); got.Len() != test.warnings {
					t.Errorf("got %v, want %d warnings", got.All(), test.warnings)
				}
			})
		})
	}
}
