//go:build cgo && linux && !kvferry_portable

package efa

import (
	"slices"
	"testing"

	"kvferry/tests/support/efatest"
	"kvferry/tests/support/extent"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/verbs"
)

func TestAP5UsesOneCardForEachGPUUnlessCardsAreNamed(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		n := start(t, f.P5())
		equal(t, "open cards", n.host.Counters().Live.Domains, 8)
		for i, name := range n.host.Cards {
			want := n.host.Cards[i/4*4]
			byPlace, _ := n.near(rdma.Near{PCI: n.host.GPUs[i/4]})
			byName, _ := n.near(rdma.Near{Devices: []string{name}})
			equal(t, "the cards of the GPU beside "+name, namesOf(byPlace), want)
			equal(t, "the cards for the name "+name, namesOf(byName), want)
		}
		equal(t, "warnings", len(n.warnings), 0)

		host := f.P5()
		named := start(t, host, host.Cards...)
		equal(t, "named cards", len(named.cards), 32)
		to, from := n.join(named), named.join(n)
		must(t, to.Prove(t.Context()))
		must(t, from.Prove(t.Context()))
		mustCopy(t, to, named.ring(3), n.ring(5))
		mustCopy(t, from, n.ring(6), named.ring(1))
	})
}

func TestAPodUsesTheCardsThatItWasGivenWithoutAWarning(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		host := f.P5()
		given := host.Cards[9:13]
		for _, name := range slices.Concat(host.Cards[:9], host.Cards[13:]) {
			host.Withhold(name)
		}
		n := start(t, host)
		equal(t, "cards", len(n.cards), len(given))
		equal(t, "warnings", len(n.warnings), 0)

		start(t, host, given[0], host.Cards[0]).wantWarning("/dev/infiniband is missing")
		host.Card(given[0]).LimitQueuePairs(0)
		start(t, host).wantWarning("only 3 of 4")

		for _, name := range given {
			host.Withhold(name)
		}
		_, err := Open(Config{Sysfs: host.Sysfs})
		wantError(t, err, "/dev/infiniband is missing")
	})
}

func TestAP5ReachesOverAHundredHostsAndThenSaysWhatItLacks(t *testing.T) {
	extent.Slow(t)
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		const hostsMost = 1024 / cardsByDefault
		n := start(t, f.P5())
		var rows []greetingRow
		for len(rows) <= hostsMost*cardsByDefault {
			devices, err := verbs.Devices(f.P5().Sysfs)
			must(t, err)
			for _, d := range devices {
				rows = append(rows, greetingRow{GID: d.Ports[0].GIDs[0].Addr})
			}
		}
		for i, cards := range slices.Collect(slices.Chunk(rows, len(n.cards)))[:hostsMost+1] {
			p, err := n.Meet(encode(greetingHead{Token: token{1}}, cards))
			must(t, err)
			err = p.Prepare(t.Context())
			if i < hostsMost {
				must(t, err)
			} else {
				wantError(t, err, "has run out of address handles")
			}
		}
	})
}
