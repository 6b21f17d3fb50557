package cli

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"kvferry/transport/rdma/verbs"
)

// hostWithNICs creates a sysfs with a fast port, a slow port and a port that is down.
func hostWithNICs(t *testing.T) string {
	root := t.TempDir()
	file := func(path, text string) {
		name := filepath.Join(root, path)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	file("class/net/eth0/operstate", "up")
	for _, d := range []struct{ name, state, rate string }{
		{"mlx5_0", "4: ACTIVE", "400 Gb/sec (4X NDR)"}, {"mlx5_1", "4: ACTIVE", "25 Gb/sec (1X EDR)"}, {"mlx5_2", "1: DOWN", "400 Gb/sec (4X NDR)"},
	} {
		port := "class/infiniband/" + d.name + "/ports/1/"
		file(port+"state", d.state)
		file(port+"link_layer", "Ethernet")
		file(port+"rate", d.rate)
		file(port+"gids/0", "fe80:0000:0000:0000:0000:0000:0000:0001")
		file(port+"gid_attrs/types/0", "RoCE v2")
		file(port+"gid_attrs/ndevs/0", "eth0")
		file(port+"gids/3", "0000:0000:0000:0000:0000:ffff:0a00:0001")
		file(port+"gid_attrs/types/3", "RoCE v2")
		file(port+"gid_attrs/ndevs/3", "eth0")
	}
	return root
}

// fakeLimits succeeds only for mlx5_0.
type fakeLimits struct{}

func (fakeLimits) Limits(device string, port int) (verbs.Limits, error) {
	if device != "mlx5_0" {
		return verbs.Limits{}, &verbs.CallError{Call: "ibv_open_device", Device: device, Err: syscall.EACCES}
	}
	return verbs.Limits{Firmware: "28.39", MTU: 4096, MaxMR: 1 << 40, MaxQPWR: 32768, MaxSGE: 30}, nil
}

func (fakeLimits) Survey(c verbs.Config) ([]verbs.Choice, []verbs.Pass, error) {
	devices, err := verbs.Devices(c.Sysfs)
	if err != nil {
		return nil, nil, err
	}
	return verbs.Choose(devices, c.Devices)
}

func (l fakeLimits) SurveyNear(c verbs.Config, at verbs.Place) ([]verbs.Choice, string, error) {
	used, _, err := l.Survey(c)
	near, why := verbs.Near(used, at)
	return near, why, err
}

// podLimits cannot open the fast port. It fails as a whole if that port is named.
type podLimits struct{ fakeLimits }

func (l podLimits) Survey(c verbs.Config) ([]verbs.Choice, []verbs.Pass, error) {
	if len(c.Devices) > 0 {
		return nil, nil, errors.New("mlx5_0 is not in this pod")
	}
	c.Devices = []verbs.Pick{{Device: "mlx5_1", GID: -1}}
	used, _, err := l.fakeLimits.Survey(c)
	return used, []verbs.Pass{{Name: "mlx5_0:1", Why: "it cannot be opened"}}, err
}

// warningLimits logs as a survey does.
type warningLimits struct{ fakeLimits }

func (l warningLimits) Survey(c verbs.Config) ([]verbs.Choice, []verbs.Pass, error) {
	if c.Log != nil {
		c.Log(verbs.Debug, "a detail")
		c.Log(verbs.Warn, "mlx5_2:1 is a spare")
	}
	return l.fakeLimits.Survey(c)
}

func TestDoctorShowsWhatANodeWouldUse(t *testing.T) {
	root := hostWithNICs(t)
	for _, c := range []struct {
		lib           limiter
		environ, want string
	}{
		{podLimits{}, "", `no +it cannot be opened\nmlx5_1:1 .* 106 +yes (?s:.*)ports used: mlx5_1:1\n$`},
		{podLimits{}, "KVFERRY_RDMA_DEVICE=mlx5_0", `no +mlx5_0 is not in this pod\n(?s:.*)no port can be used\n$`},
		{fakeLimits{}, "KVFERRY_RDMA_TRAFFIC_CLASS=0 NCCL_IB_TC=0 NCCL_IB_HCA=mlx5", `4096 +0 +yes (?s:.*)ports used: mlx5_0:1\n$`},
		{fakeLimits{}, "MORI_RDMA_TC=96 MORI_RDMA_SL=3 MORI_IO_SL=1 NCCL_IB_TC=41", `4096 +96 +yes (?s:.*)ports used: mlx5_0:1\n$`},
		{warningLimits{}, "KVFERRY_RDMA_DEVICE=mlx5_2,mlx5_0", `ports used: mlx5_0:1\nwarning: mlx5_2:1 is a spare\n$`},
		{fakeLimits{}, "NCCL_IB_TC=160", `\nwarning: NCCL_IB_TC is "160", but KVFerry uses traffic class 106 on mlx5_0:1: set rdma-traffic-class to 160\n$`},
		{fakeLimits{}, "KVFERRY_RDMA_DEVICE=mlx5_1 UCX_NET_DEVICES=mlx5_0:1", `uses mlx5_1:1: set rdma-device to mlx5_0:1\n$`},
		{fakeLimits{}, "KVFERRY_RDMA_TIMEOUT=21", `\nwarning: a node would not start: KVFERRY_RDMA_TIMEOUT: rdma-timeout: got 21`},
		{fakeLimits{}, "KVFERRY_RDMA_DEVICE=mlx5_2", `\nmlx5_2:1 .* DOWN (?s:.*)\nwarning: a node would not start: rdma-device mlx5_2: none of its ports`},
		{fakeLimits{}, "KVFERRY_RDMA_DEVICE=mlx5_7", `\nmlx5_0:1 (?s:.*)\nwarning: a node would not start: rdma-device mlx5_7: unknown name`},
		{fakeLimits{}, "KVFERRY_RDMA_DEVICE=mlx5_0:1/7", `\nmlx5_0:1 (?s:.*)\nwarning: a node would not start: rdma-device mlx5_0:1: its GID table`},
	} {
		var out bytes.Buffer
		err := doctor(&out, &doctorFlags{output: "text", sysfs: root, environ: strings.Fields(c.environ)}, func() (limiter, error) { return c.lib, nil })
		if err != nil || !regexp.MustCompile(c.want).Match(out.Bytes()) {
			t.Errorf("%s: error %v, want %s in\n%s", c.environ, err, c.want, &out)
		}
	}
}

func TestDoctor(t *testing.T) {
	root := hostWithNICs(t)
	var out bytes.Buffer
	if err := doctor(&out, &doctorFlags{output: "text", sysfs: root, near: "numa:0"}, func() (limiter, error) { return fakeLimits{}, nil }); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"libibverbs: loaded\n",
		"mlx5_0:1  -       -    -     ACTIVE  Ethernet  50     4096  106    yes   GID 3, the best of 2: RoCE v2, IPv4 10.0.0.1 of eth0\n",
		"mlx5_1:1  -       -    -     ACTIVE  Ethernet  3.125  -     -      no    it has 25 Gb/s, and there are ports of 400 Gb/s\n",
		"mlx5_2:1  -       -    -     DOWN    Ethernet  50     -     -      no    its state is DOWN, want ACTIVE\n",
		"mlx5_1:1: verbs: ibv_open_device of mlx5_1: permission denied: this user may not open /dev/infiniband/uverbs*",
		"\nports used: mlx5_0:1\n", "near: mlx5_0:1: none is known to be nearer\n",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in\n%s", want, out.String())
		}
	}
}

func TestDoctorJSON(t *testing.T) {
	root := hostWithNICs(t)
	var out bytes.Buffer
	f := &doctorFlags{output: "json", sysfs: root, devices: []string{"mlx5_1:1/0", "mlx5_0"}}
	if err := doctor(&out, f, func() (limiter, error) { return fakeLimits{}, nil }); err != nil {
		t.Fatal(err)
	}
	var r doctorResult
	if err := json.Unmarshal(out.Bytes(), &r); err != nil {
		t.Fatal(err)
	}
	if !r.Loaded || !slices.Equal(r.Used, []string{"mlx5_1:1", "mlx5_0:1"}) || len(r.Ports) != 3 {
		t.Fatalf("got %+v", r)
	}
	if p := r.Ports[0]; !p.Used || p.GID.Index != 3 || p.GID.Family != "IPv4" || p.Limits == nil || p.Limits.MaxSGE != 30 || len(p.GIDs) != 2 || p.NUMA != -1 {
		t.Errorf("got %+v", p)
	}
	if p := r.Ports[1]; !p.Used || p.GID.Index != 0 || !strings.HasPrefix(p.Why, "it was asked for; GID 0 was asked for") || p.Error == "" {
		t.Errorf("got %+v", p)
	}
	if p := r.Ports[2]; p.Used || p.Why != "its state is DOWN, want ACTIVE" && p.Why != "other devices were asked for" {
		t.Errorf("got %+v", p)
	}
}

// Without libibverbs, as in a program that was built without cgo, a node uses no port.
func TestDoctorWithoutTheLibrary(t *testing.T) {
	var out bytes.Buffer
	f := &doctorFlags{output: "text", sysfs: hostWithNICs(t), near: "numa:0"}
	missing := func() (limiter, error) { return nil, &verbs.LoadError{Text: "no such file"} }
	if err := doctor(&out, f, missing); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"libibverbs: cannot be loaded: no such file\n", "no    it would be used, but libibverbs cannot be loaded\n", "\nno port can be used\n"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in\n%s", want, out.String())
		}
	}
	r, err := examine(f, missing)
	if err != nil || len(r.Used) > 0 || len(r.Near) > 0 || slices.ContainsFunc(r.Ports, func(p doctorPort) bool { return p.Used }) {
		t.Errorf("got %+v and error %v, want no port in use", r, err)
	}
	out.Reset()
	f = &doctorFlags{output: "text", sysfs: t.TempDir()}
	if err := doctor(&out, f, func() (limiter, error) { return fakeLimits{}, nil }); err != nil || !strings.Contains(out.String(), "devices: none\n") {
		t.Errorf("error %v, got\n%s", err, out.String())
	}
}

func TestDoctorRejectsInvalidFlags(t *testing.T) {
	root := hostWithNICs(t)
	for _, tc := range []struct{ args, want string }{
		{"doctor -o xml", `--output is "xml", want text or json`},
		{"doctor --device mlx5_0:9", "--device mlx5_0: it has no port 9 (port count: 1)"},
		{"doctor --device mlx5_7", "--device mlx5_7: unknown name; there are mlx5_0, mlx5_1, mlx5_2"},
		{"doctor --device mlx5_2", "--device mlx5_2: none of its ports can be used: its state is DOWN, want ACTIVE"},
		{"doctor --device mlx5_0:1/7", "--device mlx5_0:1: its GID table has no entry 7; it has 0, 3"},
		{"doctor --device :1", `--device is ":1"`},
		{"doctor --near numa:x", `--near is "numa:x", want numa:N`},
		{"doctor --near 0000:ff:00.0", `--near is "0000:ff:00.0": this host has no PCI device at this address`},
		{"doctor now", "unknown command"},
	} {
		if code, stdout, stderr := kvferry(append(strings.Fields(tc.args), "--sysfs", root)...); code != 1 || stdout != "" || !strings.Contains(stderr, tc.want) {
			t.Errorf("%s: exit code %d, %q, want %q in %q", tc.args, code, stdout, tc.want, stderr)
		}
	}
}

func TestDoctorGivesADeviceWithoutGIDTablesOneRow(t *testing.T) {
	root := hostWithNICs(t)
	for _, port := range []string{"1", "2", "10"} {
		dir := filepath.Join(root, "class/infiniband/pf/ports", port)
		err := errors.Join(
			os.MkdirAll(filepath.Join(dir, "gids"), 0o755),
			os.WriteFile(filepath.Join(dir, "state"), []byte("1: DOWN"), 0o644),
			os.WriteFile(filepath.Join(dir, "link_layer"), []byte("Ethernet"), 0o644),
		)
		if err != nil {
			t.Fatal(err)
		}
	}
	for format, want := range map[output]string{"text": "it has no GID table", "json": `"no_gid_table"`} {
		var out bytes.Buffer
		err := doctor(&out, &doctorFlags{output: format, sysfs: root}, func() (limiter, error) { return fakeLimits{}, nil })
		if err != nil || strings.Count(out.String(), "pf:") != 1 || !strings.Contains(out.String(), want) {
			t.Errorf("error %v, want one row for pf with %s in\n%s", err, want, &out)
		}
	}
}

func TestDoctorNeverAdvisesAPortThatManagesNVSwitches(t *testing.T) {
	root := hostWithNICs(t)
	if err := os.WriteFile(filepath.Join(root, "class/infiniband/mlx5_1/board_id"), []byte("MT_0000001121\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	r, err := examine(&doctorFlags{sysfs: root, environ: []string{"NCCL_IB_HCA=mlx5"}}, func() (limiter, error) { return openLimits{}, nil })
	if err != nil || len(r.Warnings) > 0 || !strings.Contains(r.Ports[1].Why, "NVSwitches") {
		t.Errorf("got %+v and error %v, want the reason and no warning", r, err)
	}
}

// openLimits opens every port.
type openLimits struct{ fakeLimits }

func (openLimits) Limits(string, int) (verbs.Limits, error) { return verbs.Limits{}, nil }

func TestDoctorFollowsTheSettingProviders(t *testing.T) {
	root := hostWithNICs(t)
	const unused = `mlx5_0:1 .* no +verbs does not start: the setting providers leaves it out\n(?s:.*)no port can be used\n`
	for environ, want := range map[string]string{
		"KVFERRY_PROVIDERS=verbs,tcp":                              `ports used: mlx5_0:1\n$`,
		"KVFERRY_PROVIDERS=shm,tcp":                                unused + `$`,
		"KVFERRY_PROVIDERS=shm,efa,tcp":                            unused + `$`,
		"KVFERRY_PROVIDERS=shm,tcp KVFERRY_RDMA_DEVICE=mlx5_7":     unused + `$`,
		"KVFERRY_PROVIDERS=shm,efa,tcp KVFERRY_RDMA_DEVICE=mlx5_0": unused + `warning: a node would not start: rdma-device mlx5_0: .*want an EFA NIC`,
	} {
		var out bytes.Buffer
		err := doctor(&out, &doctorFlags{output: "text", sysfs: root, environ: strings.Fields(environ)}, func() (limiter, error) { return fakeLimits{}, nil })
		if err != nil || !regexp.MustCompile(want).Match(out.Bytes()) {
			t.Errorf("%s: error %v, want %s in\n%s", environ, err, want, &out)
		}
	}
}

// ownLimits prefers the last port in use.
type ownLimits struct{ fakeLimits }

func (l ownLimits) SurveyNear(c verbs.Config, _ verbs.Place) ([]verbs.Choice, string, error) {
	used, _, err := l.Survey(c)
	return used[len(used)-1:], "it is the last", err
}

func TestDoctorAsksTheProviderWhatIsNear(t *testing.T) {
	f := &doctorFlags{sysfs: hostWithNICs(t), devices: []string{"mlx5_0", "mlx5_1"}, near: "numa:0"}
	r, err := examine(f, func() (limiter, error) { return ownLimits{}, nil })
	if err != nil || strings.Join(r.Near, " ") != "mlx5_1:1" || r.NearWhy != "it is the last" {
		t.Errorf("got %+v and error %v, want the provider's port and reason", r, err)
	}
}
