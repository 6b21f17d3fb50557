package backlog

import (
	"fmt"
	"testing"
	"time"
)

// crowd is more servers than a ring has slots.
const crowd = 20

// burstOfCrowd adds prefill servers, and begins one room of each.
func (f *fleet) burstOfCrowd() (all []*room) {
	var asks []func() *room
	for i := range crowd {
		name := fmt.Sprint("p", i)
		engines := f.attach(name, ranks, true)
		asks = append(asks, func() *room { return f.askOf(name, engines, 0, tokens, ranks) })
	}
	time.Sleep(5 * time.Second) // they pair
	for _, ask := range asks {
		all = append(all, ask())
	}
	return all
}

func TestOutboxesThatWaitToBeMappedFailNothing(t *testing.T) {
	for _, path := range []string{"peer", "fabric"} {
		for _, tp := range []int{1, 2} {
			shape{plugin: vllm, path: path, decodes: []int{tp}, mapTakes: 1500 * time.Millisecond}.run(t, func(t *testing.T, f *fleet) {
				f.complete(f.burstOfCrowd()...)
			})
		}
	}
}
