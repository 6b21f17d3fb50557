package socket

import (
	"slices"
	"strings"
	"testing"

	"kvferry/node/socket/api"
)

func TestTheCacheAndTheRingGetTheNamedCards(t *testing.T) {
	for _, c := range []struct {
		arch       string
		capability uint32
		ordered    bool
	}{{"amd64", 90, true}, {"amd64", 120, true}, {"amd64", 89, false}, {"amd64", 0, false}, {"arm64", 100, false}} {
		a, files := exportInParts(t)
		a.Cards, a.Ring.ComputeCapability = []string{"mlx5_3", "0000:18:00.0"}, c.capability
		memory, err := readRing(t, a, files)
		if err != nil {
			t.Fatal(err)
		}
		describeGPU(memory, a, c.arch)
		for i, m := range memory {
			if want := c.ordered && m.Device() != nil; !slices.Equal(m.Near().Devices, a.Cards) || m.Ordered() != want {
				t.Errorf("%+v, region %d: got the cards %v and ordered %t, want %v and %t", c, i, m.Near().Devices, m.Ordered(), a.Cards, want)
			}
		}
		if got := memory[2].Near().PCI; got != "0000:17:00.0" {
			t.Errorf("the probe's GPU: got %q", got)
		}
	}
}

func TestMalformedCardsAreRefused(t *testing.T) {
	for want, cards := range map[string][]string{
		`cards[1] is ""`:    {"mlx5_0:1", ""},
		`cards[0] is "a,b"`: {"a,b"},
		`cards[0] is "aaaa`: {strings.Repeat("a", 68)},
		"cards is 65":       slices.Repeat([]string{"a"}, cardsMax+1),
	} {
		if _, err := readAttach(&api.Attach{Version: Version, Cards: cards}, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
