package node

import (
	"context"
	"fmt"
	"strings"
	"time"

	"kvferry/actors/registry"
	decide "kvferry/engine"
)

// statusWait limits how long WaitPaired waits for the status that explains its error.
const statusWait = time.Second

// Status lists the instance pairs and engines that a node knows.
type Status struct {
	Pairs   []PairStatus
	Engines []EngineStatus
}

// Status returns the node's current view of instance pairs and engines. It includes the remote engines that
// may pair with a local engine or share its instance. Other remote engines may be missing, unless
// Config.Links.AllEngines is set.
func (n *Node) Status(ctx context.Context) (Status, error) {
	return ask(ctx, n, n.registry, func(reply func(Status)) any {
		return &registry.Status{Reply: func(pairs []PairStatus, engines []EngineStatus) {
			reply(Status{Pairs: pairs, Engines: engines})
		}}
	})
}

// WaitPaired waits until the two instances are paired. One of them must have an engine on this node.
// If ctx ends first, the error wraps the context's error and explains why they are not paired.
func (n *Node) WaitPaired(ctx context.Context, prefill, decode string) error {
	_, err := ask(ctx, n, n.registry, func(reply func(struct{})) any {
		return &registry.AwaitPair{Prefill: prefill, Decode: decode, Ready: func() { reply(struct{}{}) }, Over: func() bool { return ctx.Err() != nil }}
	})
	if err == nil || ctx.Err() == nil {
		return err
	}
	// ctx has ended, but the explanation costs only one local message, so allow a little more time.
	now, cancel := context.WithTimeout(context.WithoutCancel(ctx), statusWait)
	defer cancel()
	status, statusErr := n.Status(now)
	if statusErr != nil {
		return fmt.Errorf("wait for %s and %s to be paired: %w", prefill, decode, err)
	}
	return fmt.Errorf("wait for %s and %s to be paired: %w: %s", prefill, decode, err, whyUnpaired(status, prefill, decode, n.env.Remedy))
}

// whyUnpaired explains why two instances are not paired.
func whyUnpaired(s Status, prefill, decode, remedy string) string {
	for _, p := range s.Pairs {
		if p.Prefill != prefill || p.Decode != decode {
			continue
		}
		text := fmt.Sprintf("%s: %d of %d prefill engines, %d of %d decode engines", p.State, p.PrefillHave, p.PrefillWant, p.DecodeHave, p.DecodeWant)
		if reasons := decide.ReasonTexts(p.Reasons); len(reasons) > 0 {
			text += ": " + strings.Join(reasons, "; ")
		}
		if p.PrefillHave < p.PrefillWant || p.DecodeHave < p.DecodeWant {
			return decide.WithRemedy(text, remedy)
		}
		return text
	}
	return decide.WithRemedy("at least one of the two instances has no known engine", remedy)
}
