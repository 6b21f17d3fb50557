// This node has only the verbs provider, and sends or checks a series of requests. It uses only released names,
// so it builds in the released source too.
//
//	node NAME prefill|decode SYSFS [JOIN]
//
// It prints its gossip address, then "done", and ends with its standard input.
package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"go.uber.org/zap"

	"kvferry/node"
)

const (
	layers, heads, headBytes = 2, 2, 256

	// rooms is enough for the records of every stripe to wrap around.
	rooms = 100
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	c := node.Config{Name: os.Args[1], Bind: "127.0.0.1:0", Join: os.Args[4:], Providers: []string{"verbs"}}
	c.GossipKey = []byte("sixteen bytes ok")
	c.Verbs.Sysfs, c.Verbs.ChunkBytes = os.Args[3], 4096
	c.Log = must(zap.NewDevelopment(zap.IncreaseLevel(zap.WarnLevel), zap.AddStacktrace(zap.PanicLevel)))
	e := node.EngineConfig{Pages: 32, Deployment: &node.Deployment{PageTokens: 16, Model: node.Model{ID: "m", Components: []node.Component{
		{Name: "k", Kind: node.Paged, Layers: []int{0, 1}, Heads: heads, HeadBytes: headBytes, DType: node.BF16},
	}}}}
	if os.Args[2] == "prefill" {
		p := must(node.StartPrefill(ctx, c, e))
		fmt.Println(p.Node().GossipAddress())
		for room := uint64(1); room <= rooms; room++ {
			must(p.Transfer(ctx, node.SendRequest{Room: room, Tokens: tokens(room)}, func(_ context.Context, s *node.Source) error {
				for r, b := range s.Cache.Rows(0, tokens(room)) {
					copy(b, content(room, r))
				}
				return nil
			}))
		}
	} else {
		d := must(node.StartDecode(ctx, c, e))
		fmt.Println(d.Node().GossipAddress())
		for room := uint64(1); room <= rooms; room++ {
			must(d.Transfer(ctx, node.ReceiveRequest{Room: room, Length: tokens(room)}, func(_ context.Context, c *node.Cache) error {
				return check(room, c)
			}))
		}
	}
	fmt.Println("done")
	must(io.Copy(io.Discard, os.Stdin))
}

func tokens(room uint64) uint64 { return 20 + room }

func content(room uint64, r node.Row) []byte {
	sum := sha256.Sum256(fmt.Append(nil, room, r.Layer, r.Head, r.Row))
	return bytes.Repeat(sum[:], headBytes/len(sum))
}

func check(room uint64, c *node.Cache) error {
	right := uint64(0)
	for r, b := range c.Rows(0, tokens(room)) {
		if bytes.Equal(b, content(room, r)) {
			right++
		}
	}
	if want := layers * heads * tokens(room); right != want {
		return fmt.Errorf("room %d: got %d rows with the right bytes, want %d", room, right, want)
	}
	return nil
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
