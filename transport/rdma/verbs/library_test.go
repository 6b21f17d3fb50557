//go:build cgo && linux && !kvferry_portable

package verbs

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// cSource returns the path of a C file. It looks at the file, so that Go's cache of results notices a change.
func cSource(t *testing.T, name string) string {
	t.Helper()
	path := filepath.Join("testdata", name)
	if _, err := os.Stat(path); err != nil {
		t.Fatal(err)
	}
	return path
}

// compile builds the fake library, or skips the test.
func compile(t *testing.T, flags ...string) string {
	t.Helper()
	gcc, err := exec.LookPath("gcc")
	if err != nil {
		t.Skip("gcc is not installed: ", err)
	}
	path := filepath.Join(t.TempDir(), "libfake.so")
	args := append([]string{"-Wall", "-Werror", "-shared", "-fPIC", "-o", path, cSource(t, "fake.c")}, flags...)
	if out, err := exec.Command(gcc, args...).CombinedOutput(); err != nil {
		t.Fatalf("gcc: %v\n%s", err, out)
	}
	return path
}

// The compiler checks abi.h against the real headers, if they are installed.
func TestABI(t *testing.T) {
	gcc, err := exec.LookPath("gcc")
	if err != nil {
		t.Skip("gcc is not installed: ", err)
	}
	if _, err := os.Stat("/usr/include/infiniband/verbs.h"); err != nil {
		t.Skip("the headers of libibverbs are missing: install libibverbs-dev")
	}
	if out, err := exec.Command(gcc, "-fsyntax-only", "-Wall", cSource(t, "abi.c")).CombinedOutput(); err != nil {
		t.Errorf("abi.h differs from the headers: %v\n%s", err, out)
	}
}

func TestLibraryReportsDeviceLimits(t *testing.T) {
	if err := loadFrom(compile(t)); err != nil {
		t.Fatal(err)
	}
	lib := &Library{}
	want := Limits{
		Firmware: strings.Repeat("x", 64), MaxMR: 1 << 40, MaxMRs: 4096, MaxQP: 1000, MaxQPWR: 32767, MaxSGE: 2, MaxCQE: 65535,
		MTU: 1024, MaxMTU: 4096, MaxMsg: 1 << 30, GIDs: 24, DeviceCap: 1 << 31,
	}
	if got, err := lib.Limits("ionic_0", 1); err != nil || got != want {
		t.Errorf("got %+v, error %v; want %+v", got, err, want)
	}
	for _, c := range []struct {
		device string
		port   int
		call   string
		err    syscall.Errno
		hint   string
	}{
		{"ionic_0", 2, "ibv_query_port", syscall.EINVAL, ""},
		{"locked_0", 1, "ibv_open_device", syscall.EACCES, "may not open /dev/infiniband/uverbs*"},
		{"mlx5_7", 1, "ibv_get_device_list", syscall.ENODEV, "does not know the device"},
	} {
		_, err := lib.Limits(c.device, c.port)
		var failed *CallError
		if !errors.As(err, &failed) || failed.Call != c.call || failed.Err != c.err || failed.Device != c.device || !strings.Contains(err.Error(), c.hint) {
			t.Errorf("%s:%d: got error %v", c.device, c.port, err)
		}
	}
	for _, port := range []int{0, 256} {
		if _, err := lib.Limits("ionic_0", port); !errors.Is(err, errPort) {
			t.Errorf("port %d: got error %v", port, err)
		}
	}
}

// The library lists neither a device without a file nor one without a provider.
func TestAMissingDeviceFileIsToldFromAMissingProvider(t *testing.T) {
	if err := loadFrom(compile(t)); err != nil {
		t.Fatal(err)
	}
	x := newTree(t)
	x.file("mlx5_70", "class/infiniband_verbs/uverbs9000/ibdev")
	x.file("mlx5_8", "class/infiniband_verbs/uverbs9001/ibdev")
	t.Setenv("SYSFS_PATH", x.root)
	for device, missing := range map[string]bool{"mlx5_70": true, "mlx5_8": true, "mlx5_7": false} {
		_, err := (&Library{}).Limits(device, 1)
		text := err.Error()
		if errors.Is(err, os.ErrNotExist) != missing || strings.Contains(text, "/dev/infiniband") != missing || strings.Contains(text, "installed") == missing {
			t.Errorf("%s: got %q; its file is missing: %t", device, text, missing)
		}
	}
}

// A missing, invalid or incomplete library gives an error, and does not affect one that is
// already loaded.
func TestUnusableLibraryGivesALoadError(t *testing.T) {
	if err := loadFrom(compile(t)); err != nil {
		t.Fatal(err)
	}
	text := filepath.Join(t.TempDir(), "text.so")
	if err := os.WriteFile(text, []byte("no library"), 0o644); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{
		"/nowhere/libibverbs.so.1":     "cannot open shared object file",
		text:                           "file too short",
		compile(t, "-DWITHOUT_LIST"):   "has no ibv_get_device_list",
		"libkvferry-is-not-there.so.1": "libkvferry-is-not-there.so.1: cannot open",
	} {
		var failed *LoadError
		if err := loadFrom(path); !errors.As(err, &failed) || !strings.Contains(failed.Text, want) {
			t.Errorf("%s: got error %v, want %q", path, err, want)
		}
	}
	if _, err := (&Library{}).Limits("ionic_0", 1); err != nil {
		t.Errorf("the library that was loaded before: %v", err)
	}
}
