package efatest

import (
	"embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	fabricVariable    = "EFATEST_FABRIC" // the fabric's folder
	earlyVariable     = "EFATEST_EARLY"  // starts the stand-in with the process, instead of with its first device
	librariesVariable = "KVFERRY_TEST_RDMA_CORE"
)

// ErrUnavailable means that this machine cannot run the stand-in.
var ErrUnavailable = errors.New("no stand-in for EFA")

//go:embed device
var source embed.FS

// Fabric is a set of hosts whose cards reach each other. It stays open until the process ends.
type Fabric struct {
	dir   string
	file  *os.File
	state *fabricState
}

// Create makes a fabric without hosts in an empty folder. Go tests call Run instead.
func Create(dir string) error {
	err := findLibraries()
	if err != nil {
		return err
	}
	library, err := compile()
	if err != nil {
		return err
	}
	tree(commonSysfs(dir)).write("class/infiniband_verbs", files{"abi_version": verbsABI})
	return errors.Join(
		os.WriteFile(filepath.Join(dir, "device.so"), library, 0o700),
		os.WriteFile(filepath.Join(dir, "state"), nil, 0o600),
		os.Truncate(filepath.Join(dir, "state"), int64(unsafe.Sizeof(fabricState{}))))
}

// Open opens the fabric that Create has made.
func Open(dir string) (*Fabric, error) {
	file, err := os.OpenFile(filepath.Join(dir, "state"), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	mapped, err := unix.Mmap(int(file.Fd()), 0, int(unsafe.Sizeof(fabricState{})), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	_ = unix.Madvise(mapped, unix.MADV_RANDOM) // most of the file is never used
	return &Fabric{dir: dir, file: file, state: (*fabricState)(unsafe.Pointer(&mapped[0]))}, nil
}

// CPUTime returns the time that the stand-in's threads have used in all processes, each until it last had nothing to move.
func (f *Fabric) CPUTime() time.Duration { return time.Duration(f.state.cpuNanoseconds.Load()) }

// findLibraries fails if a library is neither in the named folder nor installed. Tests name folders, so its verdict must not be kept.
func findLibraries() error {
	other := os.Getenv(librariesVariable)
	for _, name := range []string{"libefa.so.1", "libibverbs.so.1"} {
		installed, err := exec.Command("cc", "-print-file-name="+name).Output()
		if err != nil {
			return fmt.Errorf("%w: %w: install gcc", ErrUnavailable, err)
		}
		if other != "" {
			_, err := os.Stat(filepath.Join(other, name))
			if err == nil {
				continue
			}
			if name == "libefa.so.1" {
				return fmt.Errorf("%s: %w", librariesVariable, err)
			}
		}
		if !filepath.IsAbs(string(installed)) {
			return fmt.Errorf("%w: %s is missing: install ibverbs-providers", ErrUnavailable, name)
		}
	}
	return nil
}

// compile returns the content of the stand-in's library, which needs nothing of rdma-core.
var compile = sync.OnceValues(func() ([]byte, error) {
	dir, err := os.MkdirTemp("", "efatest")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	if err := os.CopyFS(dir, source); err != nil {
		return nil, err
	}
	cc := exec.Command("sh", "-c", "cc -O1 -g -shared -fPIC -fvisibility=hidden -pthread -o device.so device/*.c -ldl")
	cc.Dir = dir
	out, err := cc.CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("compile the stand-in: %w\n%s", err, out)
	}
	return os.ReadFile(filepath.Join(dir, "device.so"))
})

// commonSysfs returns the sysfs in which libibverbs finds the cards of all hosts.
func commonSysfs(dir string) string { return filepath.Join(dir, "all.sys") }

// variables returns the environment that puts a process on a fabric.
func variables(dir, sysfs string) []string {
	all := []string{fabricVariable + "=" + dir, "SYSFS_PATH=" + sysfs, prepend("LD_PRELOAD", filepath.Join(dir, "device.so"))}
	if other := os.Getenv(librariesVariable); other != "" {
		all = append(all, prepend("LD_LIBRARY_PATH", other))
	}
	return all
}

func prepend(variable, path string) string {
	return variable + "=" + strings.TrimSuffix(path+":"+os.Getenv(variable), ":")
}

// must panics if the fabric's own files cannot be used.
func must(err error) {
	if err != nil {
		panic(fmt.Errorf("efatest: %w", err))
	}
}
