package verbs

import "testing"

func TestTheRateOfAllPortsIsKnownOnlyIfEachIs(t *testing.T) {
	for want, rates := range map[float64][]int{25: {25}, 200: {100, 100}, 0: {100, 0}} {
		p := softNode(t, newSoft(), "a", 0, func(c *Config) { c.Sysfs = ratedHost(t, "a", rates).root })
		if got := p.Gbps(); got != want {
			t.Errorf("%v: got %v Gb/s, want %v", rates, got, want)
		}
		p.Close()
	}
}
