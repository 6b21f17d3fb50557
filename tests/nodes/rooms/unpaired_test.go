package rooms

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"kvferry/node"
	"kvferry/node/nodetest"
	"kvferry/pairing"
)

func pipelined(t *testing.T, layers, pp int) node.EngineConfig {
	const component = "    - {name: %s, kind: paged, layers: %d, heads: 4, head_bytes: 16, dtype: bf16}\n"
	text := "model:\n  id: m\n  components:\n" + fmt.Sprintf(component, "k", layers) + fmt.Sprintf(component, "v", layers)
	d, err := node.ParseDeployment(fmt.Appendf([]byte(text), "page_tokens: 16\nparallel: {pp: %d}\n", pp))
	if err != nil {
		t.Fatal(err)
	}
	return node.EngineConfig{Deployment: d}
}

func TestARoomThatNeverPairsGivesTheRegistrysReasonOnce(t *testing.T) {
	type engines func(*testing.T, *nodetest.Cluster) (*node.Prefill, *node.Decode)
	for name, c := range map[string]struct {
		start               engines
		atPrefill, atDecode string
	}{
		"a stage is missing": {func(t *testing.T, c *nodetest.Cluster) (*node.Prefill, *node.Decode) {
			return c.Prefill(pipelined(t, 4, 2)), c.Decode(pipelined(t, 4, 1))
		}, "missing are (dp 0 pp 1", "missing are (dp 0 pp 1"},
		"prefill has another name": {func(t *testing.T, c *nodetest.Cluster) (*node.Prefill, *node.Decode) {
			named := pipelined(t, 4, 1)
			named.Instance = "prefill-a"
			return c.Prefill(named), c.Decode(pipelined(t, 4, 1))
		}, "decode did not ask for this cache", "no prefill instance of that name, but prefill-a"},
		"both share a node": {func(t *testing.T, c *nodetest.Cluster) (*node.Prefill, *node.Decode) {
			n := c.Start(c.Config())
			p, errP := n.AttachPrefill(t.Context(), pipelined(t, 4, 1))
			d, errD := n.AttachDecode(t.Context(), pipelined(t, 4, 1))
			if err := errors.Join(errP, errD); err != nil {
				t.Fatal(err)
			}
			return p, d
		}, "on the same node", "on the same node"},
		"there is no decode": {func(t *testing.T, c *nodetest.Cluster) (*node.Prefill, *node.Decode) {
			return c.Prefill(pipelined(t, 4, 1)), nil
		}, "knows no decode instance", ""},
		"the layers differ": {func(t *testing.T, c *nodetest.Cluster) (*node.Prefill, *node.Decode) {
			return c.Prefill(pipelined(t, 4, 1)), c.Decode(pipelined(t, 6, 1))
		}, "(also for v)", "(also for v)"},
	} {
		nodetest.Run(t, func(t *testing.T, cluster *nodetest.Cluster) {
			p, d := c.start(t, cluster)
			once := func(what string, err error, want string) {
				if err == nil || strings.Count(err.Error(), want) != 1 {
					t.Errorf("%s, %s: got %v, want %q once", name, what, err, want)
				}
			}
			_, err := p.Transfer(t.Context(), node.SendRequest{Room: 1, Tokens: 40}, func(context.Context, *node.Source) error { return nil })
			once("prefill", err, c.atPrefill)
			if d == nil {
				return
			}
			_, err = d.Transfer(t.Context(), node.ReceiveRequest{Room: 2, Length: 40}, func(context.Context, *node.Cache) error { return nil })
			once("decode", err, c.atDecode)
			if c.atPrefill == c.atDecode {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				once("WaitPaired", d.Node().WaitPaired(ctx, "prefill", "decode"), c.atDecode)
			}
		})
	}
}

func TestOneServedNamePairsInEachFormThatServersAnnounce(t *testing.T) {
	for names, want := range map[[2]string]bool{
		{"Qwen3-8B", "Qwen/Qwen3-8B"}: true, {"models", "/mnt/models/"}: true, {"m", "/hub/models--org--m/snapshots/1"}: true,
		{"Qwen/Qwen3-8B", "Qwen/Qwen3-4B"}: false,
	} {
		nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
			atPrefill, atDecode := pipelined(t, 4, 1), pipelined(t, 4, 1)
			atPrefill.Deployment.Model.ID, atDecode.Deployment.Model.ID = names[0], names[1]
			p, d := c.Prefill(atPrefill), c.Decode(atDecode)
			sent := make(chan error)
			go func() {
				_, err := p.Transfer(t.Context(), node.SendRequest{Room: 1, Tokens: 40}, func(context.Context, *node.Source) error { return nil })
				sent <- err
			}()
			_, err := d.Transfer(t.Context(), node.ReceiveRequest{Room: 1, Length: 40}, func(context.Context, *node.Cache) error { return nil })
			if err = errors.Join(err, <-sent); (err == nil) != want {
				t.Errorf("%q: got %v, want the cache to move: %v", names, err, want)
			}
		})
	}
}

func TestARoomForALostServerSaysSoAndFailsAsForAnUnknownOne(t *testing.T) {
	for _, others := range []int{0, 1} {
		nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
			d := c.Decode(pipelined(t, 4, 1))
			var last *node.Prefill
			for _, name := range []string{"prefill-a", "prefill-b"}[1-others:] {
				named := pipelined(t, 4, 1)
				named.Instance = name
				last = c.Prefill(named)
				if err := d.Node().WaitPaired(t.Context(), name, "decode"); err != nil {
					t.Fatal(err)
				}
			}
			c.Kill(last.Node())
			time.Sleep(time.Minute)
			ask := func(room uint64, prefill string) (time.Duration, error) {
				began := time.Now()
				_, err := d.Transfer(t.Context(), node.ReceiveRequest{Room: room, Length: 40, Prefill: prefill}, func(context.Context, *node.Cache) error { return nil })
				return time.Since(began).Round(time.Second), err
			}
			took, lost := ask(1, "prefill-b")
			usual, unknown := ask(2, "prefill-c")
			if !errors.Is(lost, node.ErrExpired) || took != usual || !strings.Contains(lost.Error(), "prefill instance prefill-b is lost: its node has died") {
				t.Errorf("beside %d others: got %v after %v, want it to expire as lost after %v", others, lost, took, usual)
			}
			if !errors.Is(unknown, node.ErrExpired) || strings.Contains(unknown.Error(), "is lost") {
				t.Errorf("beside %d others: got %v for another name, want no loss", others, unknown)
			}
			time.Sleep(pairing.LossShown)
			if _, old := ask(3, "prefill-b"); strings.Contains(old.Error(), "is lost") {
				t.Errorf("beside %d others: got %v, want no loss that the node no longer shows", others, old)
			}
		})
	}
}

func TestPrefillSaysThatItsOnlyDecodeServerIsLost(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		p, d := c.Prefill(pipelined(t, 4, 1)), c.Decode(pipelined(t, 4, 1))
		if err := p.Node().WaitPaired(t.Context(), "prefill", "decode"); err != nil {
			t.Fatal(err)
		}
		c.Kill(d.Node())
		time.Sleep(time.Minute)
		_, err := p.Transfer(t.Context(), node.SendRequest{Room: 1, Tokens: 40}, func(context.Context, *node.Source) error { return nil })
		if !errors.Is(err, node.ErrExpired) || !strings.Contains(err.Error(), "decode instance decode is lost") {
			t.Errorf("got %v, want it to expire as lost", err)
		}
	})
}
