// Mutated runs seeds until one fails, and prints "seed rule: text". The mutation tests build it
// from changed sources.
package main

import (
	"context"
	"flag"
	"fmt"
	"strings"

	"kvferry/sim"
)

func main() {
	first := flag.Uint64("first", 1, "the first seed")
	seeds := flag.Uint64("seeds", 10_000, "the number of seeds")
	bug := flag.String("bug", "", "a bug to inject; see sim.Bugs")
	flag.Parse()
	sim.Many(context.Background(), *first, *seeds, sim.Options{Bug: *bug}, func(r sim.Result) bool {
		if r.Failed == nil {
			return true
		}
		text, _, _ := strings.Cut(r.Failed.Text, "\n")
		fmt.Printf("%d %s: %s\n", r.Seed, r.Failed.Rule, text)
		return false
	})
}
