package efa

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"kvferry/transport/rdma/verbs"
)

// topology is a host whose cards are divided evenly among its places, and those among two sockets.
type topology struct {
	places, cardsEach int
	path              func(place int) string // of a place's switch
}

func (h topology) devices() (all []verbs.Device) {
	for i := range h.places * h.cardsEach {
		place := i / h.cardsEach
		all = append(all, verbs.Device{Name: fmt.Sprint("efa_", i), Path: fmt.Sprint(h.path(place), "/port", i, "/card", i), NUMA: 2 * place / h.places})
	}
	return all
}

func TestEachPlaceKeepsItsShareOfEightCards(t *testing.T) {
	ownRoot := func(place int) string { return fmt.Sprint("root", place, "/port/switch") }
	sharedRoot := func(place int) string { return fmt.Sprint("root", place/2, "/port/switch/port", place, "/switch") }
	for name, h := range map[string]topology{
		"p5":                    {8, 4, ownRoot},
		"p5en":                  {4, 4, ownRoot},
		"two cards for a GPU":   {8, 2, ownRoot},
		"switches below others": {8, 4, sharedRoot},
		"only sockets":          {2, 16, func(int) string { return "root" }},
		"few cards":             {2, 2, ownRoot},
	} {
		devices := h.devices()
		kept := Spread(devices)
		for place := range h.places {
			got := 0
			for _, d := range devices[place*h.cardsEach:][:h.cardsEach] {
				if slices.ContainsFunc(kept, func(k verbs.Device) bool { return k.Name == d.Name }) {
					got++
				}
			}
			if want := min(h.cardsEach, cardsByDefault/h.places); got != want {
				t.Errorf("%s, place %d: got %d cards, want %d", name, place, got, want)
			}
		}
		rand.New(rand.NewPCG(1, 1)).Shuffle(len(devices), func(i, j int) { devices[i], devices[j] = devices[j], devices[i] })
		if again := Spread(devices); fmt.Sprint(again) != fmt.Sprint(kept) {
			t.Errorf("%s in another order: got %v, want %v", name, again, kept)
		}
	}
}

func TestAPlaceWithOneCardLeftKeepsIt(t *testing.T) {
	all := topology{8, 4, func(place int) string { return fmt.Sprint("root", place) }}.devices()
	for place := range 8 {
		kept := Spread(slices.Delete(slices.Clone(all), 4*place, 4*place+3))
		if last := all[4*place+3]; !slices.ContainsFunc(kept, func(d verbs.Device) bool { return d.Name == last.Name }) {
			t.Errorf("got %v, want %s among them", kept, last.Name)
		}
	}
}
