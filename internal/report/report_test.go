package report

import (
	"testing"
	"time"
)

func TestTheTableIsAligned(t *testing.T) {
	tab := Table{{"node", "rooms"}}
	tab.Add("prefill-0", "3")
	tab.Add("d", "1,000")
	text := tab.Text(" ")
	if want := " node       rooms\n prefill-0      3\n d          1,000\n"; text != want {
		t.Fatalf("got\n%s\nwant\n%s", text, want)
	}
	for n, want := range map[uint64]string{0: "0 B", 1023: "1023 B", 1024: "1 KiB", 5 << 30: "5 GiB", 1023 << 20: "0.999 GiB", 1 << 45: "32 TiB"} {
		if got := Bytes(n); got != want {
			t.Errorf("%d: got %s, want %s", n, got, want)
		}
	}
	for n, want := range map[uint64]string{0: "0", 999: "999", 1000: "1,000", 1234567: "1,234,567"} {
		if got := Grouped(n); got != want {
			t.Errorf("%d: got %s, want %s", n, got, want)
		}
	}
}

func TestPercentiles(t *testing.T) {
	for _, c := range []struct {
		n, percent int
		want       time.Duration
	}{{0, 50, 0}, {1, 50, 1}, {1, 99, 1}, {2, 50, 1}, {100, 50, 50}, {100, 99, 99}, {200, 99, 198}, {101, 99, 100}} {
		var all []time.Duration
		for i := range c.n {
			all = append(all, time.Duration(i+1))
		}
		if got := Percentile(all, c.percent); got != c.want {
			t.Errorf("p%d of %d: got %d, want %d", c.percent, c.n, got, c.want)
		}
	}
}
