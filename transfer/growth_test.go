package transfer

import (
	"cmp"
	"math/rand/v2"
	"runtime"
	"testing"

	"kvferry/kv"
	"kvferry/pairing/paths"
	"kvferry/tests/support/extent"
)

const growthPool = 1 << 18 // pages

// scattered returns a placement of a prompt in shuffled runs of pages.
func scattered(rng *rand.Rand, pools []kv.Pool, length uint64, run int) (at kv.Placement) {
	var pages []uint32
	for _, first := range rng.Perm(growthPool / run) {
		for i := range run {
			pages = append(pages, uint32(first*run+i))
		}
	}
	for _, pool := range pools {
		first, n := pool.Need(0, length)
		at.Tables = append(at.Tables, pool.ID().Table(kv.PageTable{First: first, Pages: pages[:n]}))
	}
	return at
}

// allocatedByPlans returns the bytes that one pair of ranks allocates for the ranges, the writes and the sums of a prompt.
func allocatedByPlans(t *testing.T, fit *kv.Fit, length, chunk uint64, run int) uint64 {
	rng := rand.New(rand.NewPCG(length, 0))
	pairs, err := fit.Pairs(kv.Route{}, kv.Rank{}, 0, length)
	if err != nil {
		t.Fatal(err)
	}
	pair := pairs[0]
	source, target := scattered(rng, fit.Prefill().Pools(pair.Writer), length, run), scattered(rng, fit.Decode().Pools(pair.Receiver), length, run+1)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if _, err := pair.Targets(&target); err != nil {
		t.Fatal(err)
	}
	chunk = cmp.Or(chunk, length)
	for from := uint64(0); from < length; from += chunk {
		c := kv.Chunk{From: from, To: min(from+chunk, length), Last: from+chunk >= length, Source: source, WindowsLast: true}
		copies, err := pair.Copies(c, &target)
		if err != nil {
			t.Fatal(err)
		}
		split(paths.MergeCopies(copies), 8<<20)
		fit.Prefill().Cover(pair.Writer, pair.Boxes, c)
	}
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestAllocatedBytesGrowWithTheTokens(t *testing.T) {
	extent.Rare(t, "long prompts")
	for seed := range uint64(40) {
		rng := rand.New(rand.NewPCG(seed, 7))
		model, _ := kv.LookupModel([]string{"llama-3.1-8b", "deepseek-v3", "gpt-oss-120b", "qwen3.5-35b-a3b"}[rng.IntN(4)])
		side := func() *kv.Deployment {
			return &kv.Deployment{
				Model: model, TP: 1 << rng.IntN(4), PP: 1 + rng.IntN(2), DP: 1,
				PageTokens: []uint32{1, 1, 16, 64}[rng.IntN(4)], Layout: []kv.Layout{kv.NHD, kv.HND}[rng.IntN(2)],
			}
		}
		fit := kv.MatchDeployments(side(), side(), growthPool, growthPool)
		tokens, chunk, run := 10_001+2*rng.Uint64N(5000), []uint64{0, 0, 8192}[rng.IntN(3)], 1<<rng.IntN(5)
		short, long := allocatedByPlans(t, fit, tokens, chunk, run), allocatedByPlans(t, fit, 10*tokens+1, chunk, run)
		if long > 15*short {
			t.Errorf("seed %d: got %d bytes for %d tokens, and %d for ten times as many, want at most 15 times the bytes", seed, short, tokens, long)
		}
	}
}
