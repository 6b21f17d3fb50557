package cli

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDoctorNamesGPUsThatShareNoSwitchWithACard(t *testing.T) {
	root := hostWithNICs(t)
	const first, second = "pci0000:10/0000:10:01.0/0000:11:00.0/", "pci0000:10/0000:10:02.0/0000:21:00.0/"
	for _, d := range []struct{ path, vendor, class, card string }{
		{first + "0000:12:00.0/0000:13:00.0", "0x15b3", "0x020700", "mlx5_0"},
		{first + "0000:12:01.0/0000:14:00.0", "0x10de", "0x030200", ""},
		{second + "0000:22:00.0/0000:23:00.0", "0x15b3", "0x020700", "mlx5_1"}, // cannot be opened
		{second + "0000:22:01.0/0000:24:00.0", "0x10de", "0x030200", ""},
		{"pci0000:10/0000:10:03.0/0000:34:00.0", "0x1002", "0x120000", ""},
		{"pci000a:00/000a:00:00.0", "0x10de", "0x030200", ""},
		{"pci000b:00/000b:00:00.0", "0x10de", "0x068000", ""}, // an NVSwitch
		{"pci000c:00/000c:00:00.0", "0x1a03", "0x030000", ""}, // the console
	} {
		folder, bus := filepath.Join(root, "devices", d.path), filepath.Join(root, "bus/pci/devices")
		err := errors.Join(os.MkdirAll(folder, 0o755), os.MkdirAll(bus, 0o755), os.Symlink(folder, filepath.Join(bus, filepath.Base(folder))),
			os.WriteFile(folder+"/vendor", []byte(d.vendor), 0o644), os.WriteFile(folder+"/class", []byte(d.class), 0o644))
		if d.card != "" {
			err = errors.Join(err, os.Symlink(folder, filepath.Join(root, "class/infiniband", d.card, "device")))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct{ near, mapping, want string }{
		{"", "", "0000:34:00.0, 000a:00:00.0"},
		{"", "0000000A:00:00.0=13:00.0", "0000:34:00.0"},
		{"", "a:00:00.0=13:00.0, 0x34:00.0=13:00.0", ""},
		{"0000:14:00.0", "", ""},
		{"0000:24:00.0", "", "0000:24:00.0"},
		{"numa:0", "", ""},
	} {
		f := &doctorFlags{sysfs: root, near: c.near, environ: []string{"VLLM_GPU_NIC_PCIE_MAPPING=" + c.mapping}}
		r, err := examine(f, func() (limiter, error) { return fakeLimits{}, nil })
		if err != nil {
			t.Fatal(err)
		}
		got := strings.Join(r.Warnings, "\n")
		if (got == "") != (c.want == "") || got != "" && !strings.Contains(got, "switch with GPU "+c.want+": if the host hides") {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
