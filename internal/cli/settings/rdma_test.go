package settings

import (
	"reflect"
	"strings"
	"testing"

	"kvferry/transport/rdma/verbs"
)

func TestRDMASettingsReachTheProviderAndSurvivePrinting(t *testing.T) {
	for _, c := range []struct {
		file, more string
		want       verbs.Config
	}{
		{"", "", verbs.Config{}},
		{"rdma-traffic-class:", "KVFERRY_RDMA_TRAFFIC_CLASS=", verbs.Config{}},
		{"rdma-traffic-class: 0", "", verbs.Config{TrafficClass: verbs.TrafficClassZero}},
		{"", "KVFERRY_RDMA_TRAFFIC_CLASS=0", verbs.Config{TrafficClass: verbs.TrafficClassZero}},
		{"rdma-traffic-class: 96", "--rdma-traffic-class=0", verbs.Config{TrafficClass: verbs.TrafficClassZero}},
		{"rdma-traffic-class: 96", "", verbs.Config{TrafficClass: 96}},
		{"rdma-timeout: 18", "KVFERRY_RDMA_RETRIES=3 --rdma-relaxed-ordering=false", verbs.Config{Timeout: 18, Retries: 3, StrictOrdering: true}},
		{"rdma-partition-key: 0x8012", "", verbs.Config{PartitionKey: 0x8012}},
		{"", "--rdma-partition-key=18", verbs.Config{PartitionKey: 0x12}},
	} {
		s := load(t, c.file, append(strings.Fields(c.more), loopback)...)
		var printed strings.Builder
		s.Print(&printed)
		for _, s := range []*Settings{s, load(t, printed.String())} {
			if got, err := s.Config(); err != nil || !reflect.DeepEqual(got.Verbs, c.want) {
				t.Errorf("%q, %q: got %+v, %v, want %+v", c.file, c.more, got.Verbs, err, c.want)
			}
		}
	}
}
