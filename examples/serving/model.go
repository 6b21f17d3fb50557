package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"kvferry/node"
)

// The toy model repeats the words of a prompt in reverse order. A token is one byte of text.
// With MHA, the ranks divide the heads among them. With MLA, each rank holds the whole latent.
var deployments = map[string]string{
	"mha": `
model:
  id: toy-mha
  components:
    - {name: k, kind: paged, layers: 4, heads: 4, head_bytes: 32, dtype: uint8}
    - {name: v, kind: paged, layers: 4, heads: 4, head_bytes: 32, dtype: uint8}
page_tokens: 16
`,
	"mla": `
model:
  id: toy-mla
  components:
    - {name: latent, kind: paged, layers: 4, heads: 1, head_bytes: 256, dtype: uint8}
page_tokens: 16
`,
}

const (
	pageTokens = 16
	promptMost = 256 // tokens

	// The model is slow enough to watch.
	tokenTime = 30 * time.Millisecond
	wordTime  = 150 * time.Millisecond
)

// shape selects the model and the tensor parallelism of each role.
type shape struct {
	model               string
	prefillTP, decodeTP int
}

// layouts holds the ranks and tensors of a worker, by role.
type layouts map[string]*node.Layout

// layouts lays out the caches, with the given number of pages on each rank.
func (s shape) layouts(pages uint32) (layouts, error) {
	text, ok := deployments[s.model]
	if !ok {
		return nil, fmt.Errorf("-model: got %q, want mha or mla", s.model)
	}
	d, err := node.ParseDeployment([]byte(text))
	if err != nil {
		return nil, err
	}
	all := layouts{}
	for role, tp := range map[string]int{"prefill": s.prefillTP, "decode": s.decodeTP} {
		d.TP = tp
		all[role], err = node.NewLayout(*d, pages)
		if err != nil {
			return nil, fmt.Errorf("-%s-tp: %w", role, err)
		}
	}
	return all, nil
}

// project fills one row of a token's cache, so that attend returns the token.
func project(token byte, at node.Row, row []byte) {
	for i := range row {
		row[i] = byte(i) * token
	}
	row[0] += token - attend(at, row)
}

// attend recovers a token from one row of its cache. A wrong byte, layer or head gives another token.
func attend(at node.Row, row []byte) byte {
	token := at.Component.Name[0] + byte(16*at.Layer+at.Head)
	for _, b := range row {
		token += b
	}
	return token
}

// writeToken computes each rank's part of a token's cache.
func writeToken(ranks []*node.Send, i uint64, token byte) {
	for _, rank := range ranks {
		for at, row := range rank.Cache().Rows(i, i+1) {
			project(token, at, row)
		}
	}
}

// readToken recovers a token from the caches of all ranks. It fails unless all rows agree.
func readToken(ranks []*node.Receive, i uint64) (byte, error) {
	var tokens []byte
	for _, rank := range ranks {
		for at, row := range rank.Cache().Rows(i, i+1) {
			tokens = append(tokens, attend(at, row))
		}
	}
	tokens = slices.Compact(tokens)
	if len(tokens) != 1 {
		return 0, fmt.Errorf("token %d: its rows give %q, want one token", i, tokens)
	}
	return tokens[0], nil
}

// generate returns the words of the answer.
func generate(tokens []byte) []string {
	words := strings.Fields(string(tokens))
	slices.Reverse(words)
	return words
}

// compute takes the time that a GPU would. It fails when ctx ends.
func compute(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
