package fabricenv

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"kvferry/transport/rdma/verbs"
)

// hostOf returns a host that uses mlx5_0, mlx5_1 and mlx5_10. Its mlx5_2 is slower, mlx5_3 is down, and
// mlx5_4 belongs to another pod.
func hostOf(t *testing.T, link verbs.LinkLayer, c verbs.Config) Host {
	var devices []verbs.Device
	for _, name := range []string{"mlx5_0", "mlx5_1", "mlx5_10", "mlx5_2", "mlx5_3", "mlx5_4"} {
		gid := verbs.GID{Index: 3, Type: verbs.TypeRoCEv2}
		devices = append(devices, verbs.Device{Name: name, Ports: []verbs.Port{{Number: 1, State: "ACTIVE", Link: link, Gbps: 400, GIDs: []verbs.GID{gid}}}})
	}
	devices[3].Ports[0].Gbps, devices[4].Ports[0].State = 25, "DOWN"
	used, _, err := verbs.Choose(devices[:5], nil)
	if err != nil {
		t.Fatal(err)
	}
	c.Sysfs = t.TempDir()
	return Host{c, used, Spare(devices, used, func(c verbs.Choice) bool { return c.Device.Name != "mlx5_4" })}
}

// check sets one variable at a time. The warning must end as given, and "" means that there is none.
func check(t *testing.T, h Host, cases map[string]string) {
	t.Helper()
	for setting, want := range cases {
		name, value, _ := strings.Cut(setting, "=")
		getenv := func(n string) string { return map[string]string{name: value}[n] }
		got := h.Differences(getenv)
		if want == "" && got != nil || want != "" && (len(got) != 1 || !strings.HasPrefix(got[0], name+" is ") || !strings.HasSuffix(got[0], want)) {
			t.Errorf("%s: got %q, want %q", setting, got, want)
		}
		if AnySet(getenv) != (value != "") {
			t.Errorf("%s: AnySet is wrong", setting)
		}
	}
}

func TestListsOfPortsAreReadAsTheirLibrariesDo(t *testing.T) {
	const set = "uses mlx5_0:1,mlx5_1:1,mlx5_10:1: set rdma-device to "
	check(t, hostOf(t, verbs.Ethernet, verbs.Config{}), map[string]string{
		"NCCL_IB_HCA=":                          "",
		"NCCL_IB_HCA=mlx5_1,mlx5_0":             "",
		"NCCL_IB_HCA=^mlx5_2":                   "",
		"NCCL_IB_HCA=mlx5_0:1:0:0,mlx5_1::1,":   "",
		"NCCL_IB_HCA=mlx5":                      set + "mlx5_0:1,mlx5_1:1,mlx5_10:1,mlx5_2:1",
		"NCCL_IB_HCA==mlx5_0,mlx5_1":            set + "mlx5_0:1,mlx5_1:1",
		"NCCL_IB_HCA=^mlx5_1,mlx5_2":            set + "mlx5_0:1",
		"NCCL_IB_HCA=^=mlx5_1,mlx5_2":           set + "mlx5_0:1,mlx5_10:1",
		"NCCL_IB_HCA=mlx5_0:2,mlx5_1:1":         set + "mlx5_1:1,mlx5_10:1",
		"UCX_NET_DEVICES=all":                   "",
		"UCX_NET_DEVICES=mlx5_1:1,eth0":         "",
		"UCX_NET_DEVICES=mlx5_2:1,eth0":         set + "mlx5_2:1",
		"UCX_NET_DEVICES=eth0":                  "selects no usable port; set rdma-device if others are meant",
		"MC_TE_FILTERS=mlx5_1,mlx5_3,mlx5_4":    set + "mlx5_1:1",
		"MORI_RDMA_DEVICES=^mlx5_1, mlx5_2":     set + "mlx5_0:1,mlx5_10:1",
		"MORI_RDMA_DEVICES=^mlx5_2":             "",
		"MC_TE_FILTERS=mlx5_10, mlx5_1, mlx5_0": "",
	})
}

func TestNumbersAreComparedWithWhatThePortsUse(t *testing.T) {
	check(t, hostOf(t, verbs.Ethernet, verbs.Config{}), map[string]string{
		"NCCL_IB_TC=106": "", "NCCL_IB_TC=-1": "", "UCX_IB_TRAFFIC_CLASS=auto": "", "NCCL_IB_SL=0": "", "MC_GID_INDEX=3": "", "UCX_IB_PKEY=0x12": "", "NCCL_IB_PKEY=1": "",
		"NCCL_IB_TC=0":            "traffic class 106 on mlx5_0:1: set rdma-traffic-class to 0",
		"MC_IB_TC=160":            "set rdma-traffic-class to 160",
		"MORI_RDMA_SL=3":          "service level 0: set rdma-service-level to 3",
		"NCCL_IB_GID_INDEX=1":     "GID 3 on mlx5_0:1: set rdma-device to mlx5_0:1/1,mlx5_1:1/1,mlx5_10:1/1",
		"UCX_IB_TRAFFIC_CLASS=96": "set rdma-traffic-class to 96",
	})
	check(t, hostOf(t, verbs.Ethernet, verbs.Config{TrafficClass: verbs.TrafficClassZero, ServiceLevel: 3}), map[string]string{
		"NCCL_IB_TC=0": "", "UCX_IB_SL=3": "", "MORI_IO_TC=106": "traffic class 0 on mlx5_0:1: set rdma-traffic-class to 106",
	})
	check(t, hostOf(t, verbs.InfiniBand, verbs.Config{}), map[string]string{
		"NCCL_IB_TC=160": "", "NCCL_IB_GID_INDEX=1": "", "UCX_IB_PKEY=0xffff": "", "NCCL_IB_PKEY=0": "",
		"UCX_IB_PKEY=0x12": "the partition key at index 0: set rdma-partition-key to 0x12",
		"MC_PKEY_INDEX=2":  "/sys/class/infiniband/mlx5_0/ports/1/pkeys/2",
	})
	check(t, hostOf(t, verbs.InfiniBand, verbs.Config{PartitionKey: 0x8012}), map[string]string{
		"UCX_IB_PKEY=0x12": "", "NCCL_IB_PKEY=2": "", "NCCL_IB_PKEY_VALUE=0x13": "partition key 0x8012: set rdma-partition-key to 0x13",
	})
}

func TestPartitionsAreComparedWithTheKeyThatTheNodeChooses(t *testing.T) {
	h := hostOf(t, verbs.InfiniBand, verbs.Config{})
	for _, c := range h.Used {
		dir := filepath.Join(h.Config.Sysfs, "class/infiniband", c.Device.Name, "ports/1/pkeys")
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		for i, key := range []string{"0x7fff", "0x8003", "0x8004", "0x0000"} {
			if err := os.WriteFile(filepath.Join(dir, strconv.Itoa(i)), []byte(key), 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}
	const none, limited = "selects none of that port's keys", "0x7fff, and would reach only full members there"
	check(t, h, map[string]string{
		"UCX_IB_PKEY=0x3": "", "NCCL_IB_PKEY_VALUE=0x8003": "", "MC_PKEY_INDEX=1": "", "NCCL_IB_PKEY=1": "",
		"MC_PKEY_INDEX=3": none, "MC_PKEY_INDEX=9": none, "UCX_IB_PKEY=0x5": none,
		"NCCL_IB_PKEY=0": limited, "UCX_IB_PKEY=0xffff": limited,
		"MC_PKEY_INDEX=2": "partition key 0x8003 on mlx5_0:1: set rdma-partition-key to 0x8004",
		"UCX_IB_PKEY=0x4": "set rdma-partition-key to 0x4",
	})
	h.Config.PartitionKey = 0x4
	check(t, h, map[string]string{"MC_PKEY_INDEX=2": "", "MC_PKEY_INDEX=1": "partition key 0x8004 on mlx5_0:1: set rdma-partition-key to 0x8003"})
}

func TestAHostWithoutRDMAGetsNoWarning(t *testing.T) {
	if got := (Host{}).Differences(func(string) string { return "7" }); !slices.Equal(got, nil) {
		t.Errorf("got %q", got)
	}
}

// vLLM gives each worker its own card in these variables. Advice to follow one worker's would put all GPUs on that card.
func TestVariablesThatVLLMSetsForEachGPUAreNotCompared(t *testing.T) {
	h := hostOf(t, verbs.Ethernet, verbs.Config{})
	for _, c := range []struct {
		mapping, variables string
		want               string // the variable that is compared
	}{
		{"0009:00:00.0=0105:00:00.0", "UCX_NET_DEVICES:1, NCCL_IB_HCA:1,MC_TE_FILTERS", ""},
		{"0009:00:00.0=0105:00:00.0", "UCX_NET_DEVICES:1,MC_TE_FILTERS", "NCCL_IB_HCA"},
		{"", "UCX_NET_DEVICES:1,MC_TE_FILTERS", "MC_TE_FILTERS"},
	} {
		got := h.Differences(func(name string) string {
			return map[string]string{
				vllmMapping: c.mapping, vllmVariables: c.variables, "UCX_NET_DEVICES": "mlx5_0:1", "NCCL_IB_HCA": "mlx5_0:1", "MC_TE_FILTERS": "mlx5_0",
			}[name]
		})
		if compared, _, _ := strings.Cut(strings.Join(got, ""), " "); compared != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

// However the variables disagree, the advice names at most one value for each setting.
func TestAdviceNeverContradictsItself(t *testing.T) {
	for _, c := range []struct {
		link          verbs.LinkLayer
		environ, want string
	}{
		{verbs.Ethernet, "MORI_RDMA_TC=104 NCCL_IB_TC=41", ""},
		{verbs.Ethernet, "MORI_RDMA_TC=96 MC_IB_TC=160 NCCL_IB_TC=41", "rdma-traffic-class to 96"},
		{verbs.Ethernet, "MC_IB_TC=256 UCX_IB_TRAFFIC_CLASS=auto NCCL_IB_TC=0x29 NCCL_IB_SL=16", "rdma-traffic-class to 41"},
		{verbs.Ethernet, "MORI_IO_SL=0 MORI_RDMA_SL=3 NCCL_IB_SL=1", ""},
		{verbs.Ethernet, "MORI_RDMA_DEVICES=^mlx5_2 NCCL_IB_HCA=mlx5_0", ""},
		{verbs.Ethernet, "MC_GID_INDEX=3 NCCL_IB_GID_INDEX=1", ""},
		{verbs.Ethernet, "MC_TE_FILTERS=mlx5_1 NCCL_IB_GID_INDEX=1", "rdma-device to mlx5_1:1/1"},
		{verbs.Ethernet, "MC_TE_FILTERS=mlx5_1 NCCL_IB_GID_INDEX=3", "rdma-device to mlx5_1:1/3"},
		{verbs.InfiniBand, "UCX_IB_PKEY=0x12 NCCL_IB_PKEY_VALUE=0x13 NCCL_IB_PKEY=2", "rdma-partition-key to 0x12"},
	} {
		values := map[string]string{}
		for _, entry := range strings.Fields(c.environ) {
			name, value, _ := strings.Cut(entry, "=")
			values[name] = value
		}
		var advised []string
		for _, text := range hostOf(t, c.link, verbs.Config{}).Differences(func(name string) string { return values[name] }) {
			_, advice, _ := strings.Cut(text, ": set ")
			advised = append(advised, advice)
		}
		if got := strings.Join(slices.Compact(advised), "; "); got != c.want {
			t.Errorf("%s: got %q, want %q", c.environ, got, c.want)
		}
	}
}

func TestNoAdvicePutsManyRailsOnOneCard(t *testing.T) {
	h := hostOf(t, verbs.Ethernet, verbs.Config{})
	got := h.Differences(Getenv([]string{"UCX_NET_DEVICES=mlx5_0:1", "UCX_IB_GID_INDEX=1"}))
	if len(got) != 1 || !strings.HasSuffix(got[0], "set rdma-device to mlx5_0:1/1,mlx5_1:1/1,mlx5_10:1/1") {
		t.Errorf("got %q, want only the GID for all ports", got)
	}
	h.Used = h.Used[:2]
	check(t, h, map[string]string{"UCX_NET_DEVICES=mlx5_0:1": "set rdma-device to mlx5_0:1"})
}
