package kvfile

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"kvferry/tests/support/extent"
)

// threadTime returns the CPU time of the calling thread. On a busy machine, wall time would favour a run that fits in one time slice.
func threadTime(t *testing.T) time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &now); err != nil {
		t.Fatal(err)
	}
	return time.Duration(now.Nano())
}

// Rejecting a file with too many components, layers, stages or unknown fields takes linear time, and
// the error stays short. A quadratic parser would take a hundred times as long for ten times the input.
func TestTenTimesTheFileTakesTenTimesTheTime(t *testing.T) {
	extent.Rare(t, "reads large files")
	const head = "model:\n  id: m\n  components:\n"
	component := func(name, layers string) string {
		return "    - {name: " + name + ", kind: paged, layers: " + layers + ", heads: 4, head_bytes: 8, dtype: bf16}\n"
	}
	one := head + component("k", "4") + "page_tokens: 16\n"
	repeated := func(n int, entry func(i int) string) string {
		var b strings.Builder
		for i := range n {
			b.WriteString(entry(i))
		}
		return b.String()
	}
	for _, tc := range []struct {
		name string
		text func(n int) string
		want string
	}{
		{"components", func(n int) string {
			return head + repeated(n, func(i int) string { return fmt.Sprintf("    - {name: c%d}\n", i) }) + "page_tokens: 16\n"
		}, "model.components: has 40000 entries, want 1 to 256"},
		{"layers in quotes", func(n int) string {
			return strings.Replace(one, "layers: 4", `layers: "`+repeated(n, func(i int) string { return fmt.Sprint(i%100, ",") })+`0"`, 1)
		}, "layers: has 40001 layers, want at most 16384"},
		{"layers without quotes", func(n int) string {
			return strings.Replace(one, "layers: 4", "layers: 0"+repeated(n, func(i int) string { return fmt.Sprint(",", i%100) }), 1)
		}, "layers: has 40001 layers, want at most 16384"},
		{"stages", func(n int) string {
			return one + "pp_layers: [" + repeated(n, func(int) string { return "0," }) + "1]\n"
		},
			"pp_layers: has 40001 entries, want 1 to 16384"},
		{"unknown fields", func(n int) string {
			return one + repeated(n, func(i int) string { return fmt.Sprintf("field%d: 1\n", i) })
		}, "there are 39936 more errors"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			const few, times = 4_000, 10
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			took := func(n int) time.Duration {
				text := []byte(tc.text(n))
				least := time.Hour
				for range 3 { // other processes may disturb one run
					begin := threadTime(t)
					_, err := Parse("f", text)
					least = min(least, threadTime(t)-begin)
					if err == nil || len(err.Error()) > 20_000 {
						t.Fatalf("%d entries: want a short error", n)
					}
					if n == few*times && !strings.Contains(err.Error(), tc.want) {
						t.Fatalf("no %q in %.500s", tc.want, err)
					}
				}
				return least
			}
			small, large := took(few), took(few*times)
			if large > 4*times*small {
				t.Errorf("%d entries take %v, and %d times as many %v", few, small, times, large)
			}
		})
	}
}
