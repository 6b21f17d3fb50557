package backlog

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"kvferry/tests/support/extent"
)

// A token here stands for 32 of Llama-70B on a link of 25 Gb/s. So an ordinary room is a chat of 2,000 tokens.
const (
	blendRoomTakes = 215 * time.Millisecond
	shortTokens    = 1000 / 32
	longTokens     = 100_000 / 32
)

// prompt is a request of a load.
type prompt struct {
	at     time.Duration
	tokens uint64
}

func (p prompt) isShort() bool { return p.tokens < 2*shortTokens }

// needs returns the time that its cache takes alone on the link.
func (p prompt) needs() time.Duration { return blendRoomTakes * time.Duration(p.tokens) / tokens }

// blend draws chats with a long prompt among each hundred, which together fill a share of the link.
func blend(seed uint64, count int, share float64) []prompt {
	rng := rand.New(rand.NewPCG(seed, 0))
	load := make([]prompt, count)
	var busy time.Duration
	for i := range load {
		mean := uint64(shortTokens)
		if i%100 == 10 {
			mean = longTokens
		}
		load[i].tokens = mean/2 + rng.Uint64N(mean)
		busy += load[i].needs()
	}
	rng.Shuffle(count, func(i, j int) { load[i], load[j] = load[j], load[i] })
	for i := range load {
		load[i].at = time.Duration(rng.Float64() * float64(busy) / share)
	}
	slices.SortFunc(load, func(a, b prompt) int { return cmp.Compare(a.at, b.at) })
	return load
}

// evenShares returns each prompt's wait on an ideal link that all rooms share evenly.
func evenShares(load []prompt) []time.Duration {
	const step = time.Millisecond
	waits, left := make([]time.Duration, len(load)), map[int]time.Duration{}
	for now, next := time.Duration(0), 0; next < len(load) || len(left) > 0; now += step {
		for ; next < len(load) && load[next].at <= now; next++ {
			left[next] = load[next].needs()
		}
		share := step / time.Duration(max(1, len(left)))
		for i := range left {
			left[i] -= share
			if left[i] <= 0 {
				waits[i] = now + step - load[i].at
				delete(left, i)
			}
		}
	}
	return waits
}

// serve returns each prompt's wait for its cache.
func (f *fleet) serve(load []prompt) (waits []time.Duration) {
	began := time.Now()
	var all []*room
	for _, p := range load {
		time.Sleep(p.at - time.Since(began))
		all = append(all, f.ask(0, p.tokens, ranks))
	}
	f.complete(all...)
	for _, r := range all {
		waits = append(waits, r.took)
	}
	return waits
}

func p99OfShort(load []prompt, waits []time.Duration) time.Duration {
	var short []time.Duration
	for i, p := range load {
		if p.isShort() {
			short = append(short, waits[i])
		}
	}
	slices.Sort(short)
	return short[len(short)*99/100]
}

func TestShortPromptsOnASlowLinkThatKeepsUpWaitNoLongerThanWithEvenShares(t *testing.T) {
	extent.Long(t, "minutes of a full link")
	for _, path := range networkPaths {
		shape{plugin: vllm, path: path, decodes: []int{2}, roomTakes: blendRoomTakes, pages: 4096}.run(t, func(t *testing.T, f *fleet) {
			f.complete(f.burst(1)...)
			load := blend(3, 400, 0.8)
			got, even := p99OfShort(load, f.serve(load)), p99OfShort(load, evenShares(load))
			if got > even {
				t.Errorf("p99 of the short prompts: got %v, want at most the %v of even shares", got, even)
			}
		})
	}
}

func TestSGLangsLimitCoversABacklogBesideClientsThatFillTheLink(t *testing.T) {
	extent.Long(t, "minutes of a full link")
	const long, backlog = 10, 200 * time.Second
	for _, path := range networkPaths {
		shape{plugin: sglang, path: path, decodes: []int{2}, roomTakes: time.Second, pages: 4096}.run(t, func(t *testing.T, f *fleet) {
			f.complete(f.burst(1)...)
			var all []*room
			for range long {
				all = append(all, f.ask(0, uint64(backlog/f.roomTakes)*tokens/long, ranks))
			}
			for range sglangLimit / f.roomTakes {
				f.ask(0, tokens, ranks)
				time.Sleep(f.roomTakes)
			}
			f.complete(all...)
		})
	}
}
