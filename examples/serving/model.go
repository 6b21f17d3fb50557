package main

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"
	"time"
)

// The toy model repeats the words of a prompt in reverse order. A token is one byte of text.
const deployment = `
model:
  id: toy
  components:
    - {name: k, kind: paged, layers: 4, heads: 2, head_bytes: 64, dtype: uint8}
    - {name: v, kind: paged, layers: 4, heads: 2, head_bytes: 64, dtype: uint8}
page_tokens: 16
`

const (
	pageTokens = 16
	tokenBytes = 2 * 4 * 2 * 64 // components, layers, heads, bytes of a head
	promptMost = 256            // tokens

	// The model is slow enough to watch.
	tokenTime = 30 * time.Millisecond
	wordTime  = 150 * time.Millisecond
)

// keysAndValues returns the cache of one token: random bytes whose sum is the token. One wrong byte
// therefore changes the answer.
func keysAndValues(token byte) []byte {
	kv := make([]byte, tokenBytes)
	rand.Read(kv[1:])
	kv[0] = token - attend(kv)
	return kv
}

// attend recovers a token from its cache.
func attend(kv []byte) (token byte) {
	for _, b := range kv {
		token += b
	}
	return token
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
		return ctx.Err()
	}
}
