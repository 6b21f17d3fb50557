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

		// The first usable variable of another library replaces the default.
		{"", "MORI_IO_TC=96 MORI_RDMA_TC=104 MORI_IO_SL=1 MORI_RDMA_SL=3", verbs.Config{TrafficClass: 96, ServiceLevel: 1}},
		{"", "MORI_RDMA_TC=41 MC_IB_TC=8 MORI_RDMA_SL=3 MC_IB_SL=4", verbs.Config{TrafficClass: 41, ServiceLevel: 3}},
		{"", "MC_IB_TC=255 UCX_IB_TRAFFIC_CLASS=8 MC_IB_SL=15 UCX_IB_SL=5", verbs.Config{TrafficClass: 255, ServiceLevel: 15}},
		{"", "MORI_IO_TC=256 MORI_RDMA_TC=0x60 MC_IB_TC=-1 UCX_IB_TRAFFIC_CLASS=040 MORI_IO_SL=16 MC_IB_SL= UCX_IB_SL=5", verbs.Config{TrafficClass: 40, ServiceLevel: 5}},
		{"", "UCX_IB_TRAFFIC_CLASS=auto UCX_IB_SL=auto NCCL_IB_TC=41 NCCL_IB_SL=1", verbs.Config{}},
		{"", "MORI_IO_TC=0 MORI_RDMA_TC=104 MORI_IO_SL=0 MORI_RDMA_SL=3", verbs.Config{TrafficClass: verbs.TrafficClassZero}},
		{"", "MORI_IO_TC_DISABLE=1 MORI_IO_TC=96", verbs.Config{TrafficClass: verbs.TrafficClassZero}},
		{"", "MORI_IO_TC_DISABLE=0 MORI_IO_TC=96", verbs.Config{TrafficClass: 96}},

		// The node's own setting wins, unless it is empty.
		{"rdma-traffic-class: 0\nrdma-service-level: 0", "MC_IB_TC=96 MC_IB_SL=3", verbs.Config{TrafficClass: verbs.TrafficClassZero}},
		{"", "MC_IB_TC=96 MC_IB_SL=3 --rdma-traffic-class=0 --rdma-service-level=0", verbs.Config{TrafficClass: verbs.TrafficClassZero}},
		{"", "MC_IB_TC=96 MC_IB_SL=3 KVFERRY_RDMA_TRAFFIC_CLASS=0 KVFERRY_RDMA_SERVICE_LEVEL=0", verbs.Config{TrafficClass: verbs.TrafficClassZero}},
		{"rdma-traffic-class: 106", "MC_IB_TC=96 MC_IB_SL=3", verbs.Config{TrafficClass: 106, ServiceLevel: 3}},
		{`rdma-traffic-class: ""`, "MC_IB_TC=96 MC_IB_SL=3 KVFERRY_RDMA_SERVICE_LEVEL=", verbs.Config{TrafficClass: 96, ServiceLevel: 3}},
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
