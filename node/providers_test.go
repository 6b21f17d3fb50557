package node

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/actors"
	"kvferry/transport/rdma/verbs"
)

// sysfsOf creates a fake sysfs tree. If device is set, it contains mlx5_0 with an active RoCE port.
func sysfsOf(t *testing.T, device bool) string {
	t.Helper()
	root := t.TempDir()
	if !device {
		return root
	}
	port := filepath.Join(root, "class/infiniband/mlx5_0/ports/1")
	for name, text := range map[string]string{
		"state": "4: ACTIVE", "link_layer": "Ethernet", "rate": "400 Gb/sec (4X NDR)", "lid": "0x0",
		"gids/0": "0000:0000:0000:0000:0000:ffff:0a00:0001", "gid_attrs/types/0": "RoCE v2",
	} {
		name = filepath.Join(port, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

// By default, a host without RDMA devices skips verbs without a warning. A host with unusable
// devices skips verbs and logs the reason. A missing device that the config names is an error.
func TestProvidersDependOnTheHostsDevices(t *testing.T) {
	absent := []verbs.Pick{{Device: "mlx5_9", GID: -1}}
	for name, c := range map[string]struct {
		device  bool
		names   []string
		devices []verbs.Pick
		want    []string
		warning string
		err     string
	}{
		"no device":                     {false, nil, nil, []string{"shm", "tcp"}, "", ""},
		"a device that cannot be used":  {true, nil, nil, []string{"shm", "tcp"}, "verbs: ", ""},
		"no device, verbs among others": {false, []string{"verbs", "tcp"}, nil, []string{"tcp"}, "no RDMA device", ""},
		"no device, verbs alone":        {false, []string{"verbs"}, nil, nil, "no RDMA device", "provider verbs: verbs: there is no RDMA device on this host"},
		"no device, efa among others":   {false, []string{"tcp", "efa", "shm"}, nil, []string{"tcp", "shm"}, "EFA", ""},
		"a named device is missing":     {true, nil, absent, nil, "", "device mlx5_9: unknown name; there are mlx5_0"},
		"a named device, no devices":    {false, nil, absent, nil, "", "device mlx5_9: unknown name; there is no RDMA device on this host"},
	} {
		t.Run(name, func(t *testing.T) {
			core, logs := observer.New(zap.InfoLevel)
			config := Config{Name: "a", Bind: "127.0.0.1:0", Providers: c.names, Log: zap.New(core)}
			config.Verbs.Sysfs, config.Verbs.Devices = sysfsOf(t, c.device), c.devices
			resolved, err := config.resolve()
			if err != nil {
				t.Fatal(err)
			}
			providers, err := (&Node{config: resolved, tree: tree{env: &actors.Env{}}}).providers()
			var got []string
			for _, p := range providers {
				got = append(got, p.Name())
				if err := p.Close(); err != nil {
					t.Error(err)
				}
			}
			if !slices.Equal(got, c.want) || (err != nil) != (c.err != "") || err != nil && !strings.Contains(err.Error(), c.err) {
				t.Errorf("got %v and error %v, want %v and %q", got, err, c.want, c.err)
			}
			var warned []string
			for _, e := range logs.FilterLevelExact(zap.WarnLevel).All() {
				warned = append(warned, e.ContextMap()["error"].(string))
			}
			if len(warned) > 1 || (len(warned) == 1) != (c.warning != "") || len(warned) == 1 && !strings.Contains(warned[0], c.warning) {
				t.Errorf("warned %q, want %q", warned, c.warning)
			}
		})
	}
}

func TestAProvidersStartErrorNamesTheSettingAtFault(t *testing.T) {
	plain, specific := &Node{}, &Node{config: Config{DataAddress: "192.0.2.1"}}
	specific.config.Verbs.Devices = []verbs.Pick{{}}
	for _, c := range []struct {
		provider        string
		err             error
		plain, specific string
	}{
		{"tcp", syscall.EADDRINUSE, "data port", "data port"},
		{"tcp", syscall.EADDRNOTAVAIL, "", "data address"},
		{"tcp", syscall.EMFILE, "", ""},
		{"verbs", syscall.EADDRINUSE, "verbs port", "verbs port"},
		{"verbs", syscall.ENODEV, "", "verbs devices"},
		{"shm", syscall.EADDRINUSE, "", ""},
	} {
		for n, want := range map[*Node]string{plain: c.plain, specific: c.specific} {
			if got := n.settingAtFault(c.provider, fmt.Errorf("start: %w", c.err)); got != want {
				t.Errorf("%s, %v, devices %v: got %q, want %q", c.provider, c.err, n.config.Verbs.Devices, got, want)
			}
		}
	}
}
