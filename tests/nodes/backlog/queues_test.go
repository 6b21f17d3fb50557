package backlog

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"kvferry/engine"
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

// crowded returns a shape in which each server of a crowd has a room. Provider mem shows only whole writes, so each
// link must land one within 5 s.
func crowded(path string, decodes ...int) shape {
	s := shape{plugin: vllm, path: path, decodes: decodes, roomTakes: 6 * time.Second}
	if slices.Contains(networkPaths, path) {
		s.roomTakes /= 2
	}
	return s
}

func TestABacklogOfManyPrefillServersFailsNothing(t *testing.T) {
	for _, path := range allPaths {
		crowded(path, 1).run(t, func(t *testing.T, f *fleet) {
			f.complete(f.burstOfCrowd()...)
		})
	}
}

func TestABacklogForManyDecodeServersFailsNothing(t *testing.T) {
	for _, path := range allPaths {
		crowded(path, slices.Repeat([]int{2}, crowd)...).run(t, func(t *testing.T, f *fleet) {
			f.complete(f.burst(crowd)...)
		})
	}
}

func TestClientsThatLeaveABacklogFailNoOtherRoom(t *testing.T) {
	for _, path := range allPaths {
		shape{plugin: vllm, path: path, decodes: []int{2}, roomTakes: 10 * time.Second}.run(t, func(t *testing.T, f *fleet) {
			all := f.burst(rooms)
			for _, r := range all[:rooms/2] {
				time.Sleep(6 * time.Second)
				f.decode[0][0].Call(engine.Abort{Handle: engine.Handle(r.number), Reason: "the client has left"})
			}
			f.complete(all[rooms/2:]...)
		})
	}
}
