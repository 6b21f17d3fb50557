// Package hostmem reports how much more memory a process can allocate before the kernel kills it. It
// considers the machine and every enclosing cgroup, because containers, systemd and Slurm often set their
// limit on an ancestor.
package hostmem

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strconv"
	"strings"

	"kvferry/internal/kernel"
)

// Host is the file system that contains /proc and /sys. Tests use a fake.
var Host = os.DirFS("/")

// Limit is the memory limit of a cgroup.
type Limit struct {
	File  string // the file that sets the limit, such as /sys/fs/cgroup/memory.max
	Bytes uint64
	Used  uint64 // excludes the file cache, which the kernel can reclaim
}

// Free returns how many more bytes the cgroup may allocate.
func (l Limit) Free() uint64 { return l.Bytes - min(l.Used, l.Bytes) }

// assumedFree stands in for /proc/meminfo in a portable build. It is half the memory of the smallest Mac.
const assumedFree = 4 << 30

// Free returns the bytes available to this process: the minimum over the machine and all cgroups.
func Free(host fs.FS) (uint64, error) {
	free, err := machine(host, "MemAvailable")
	if !kernel.IsLinux && errors.Is(err, fs.ErrNotExist) {
		return assumedFree, nil
	}
	if err != nil {
		return 0, err
	}
	for _, l := range Limits(host) {
		free = min(free, l.Free())
	}
	return free, nil
}

// Fits returns an error if allocating the given bytes would get the process killed. For the machine it
// checks MemTotal, because MemAvailable is an estimate that is too low with some file systems.
func Fits(host fs.FS, bytes uint64) error {
	for _, l := range Limits(host) {
		if bytes > l.Free() {
			return fmt.Errorf("%s more are needed, but only %s of the %s that %s allows are free: raise that limit, or use less memory",
				gib(bytes), gib(l.Free()), gib(l.Bytes), l.File)
		}
	}
	if total, err := machine(host, "MemTotal"); err == nil && bytes > total {
		return fmt.Errorf("%s are needed, and this machine has %s: use less memory", gib(bytes), gib(total))
	}
	return nil
}

func gib(bytes uint64) string { return fmt.Sprintf("%.2f GiB", float64(bytes)/(1<<30)) }

// machine returns one field of /proc/meminfo, in bytes.
func machine(host fs.FS, name string) (uint64, error) {
	text, err := fs.ReadFile(host, "proc/meminfo")
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, name+":"); ok {
			kib, err := strconv.ParseUint(strings.TrimSpace(strings.TrimSuffix(strings.TrimSpace(rest), "kB")), 10, 64)
			if err != nil {
				return 0, fmt.Errorf("/proc/meminfo: %s is %q, want a number of kB", name, strings.TrimSpace(rest))
			}
			return kib << 10, nil
		}
	}
	return 0, errors.New("/proc/meminfo: " + name + " is missing")
}

// version holds the file names of one cgroup version.
type version struct {
	limit, used string
	cache       []string // fields of memory.stat that count reclaimable memory
}

var (
	v1 = version{"memory.limit_in_bytes", "memory.usage_in_bytes", []string{"total_active_file", "total_inactive_file"}}
	v2 = version{"memory.max", "memory.current", []string{"active_file", "inactive_file", "slab_reclaimable"}}
)

// Limits returns the limits of this process's cgroup and its ancestors. It omits cgroups without a limit.
func Limits(host fs.FS) []Limit {
	cgroups, _ := fs.ReadFile(host, "proc/self/cgroup") // a missing file means no cgroups
	mounts, _ := fs.ReadFile(host, "proc/self/mountinfo")
	var all []Limit
	for _, p := range places(string(cgroups), string(mounts)) {
		for dir := p.dir; ; dir = path.Dir(dir) {
			if l, ok := readLimit(host, p.version, dir); ok {
				all = append(all, l)
			}
			if dir == p.top || dir == "/" {
				break
			}
		}
	}
	return all
}

// place holds the directories of a cgroup and of its highest visible ancestor.
type place struct {
	version  version
	dir, top string
}

// places finds a process's cgroup directories, given the contents of /proc/self/cgroup and
// /proc/self/mountinfo. If both cgroup versions are mounted, only one controls memory.
func places(cgroups, mounts string) []place {
	in := map[bool]string{} // the process's cgroup; the key is true for version 2
	for line := range strings.Lines(cgroups) {
		f := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(f) != 3 {
			continue
		}
		if f[0] == "0" && f[1] == "" {
			in[true] = f[2]
		} else if strings.Contains(","+f[1]+",", ",memory,") {
			in[false] = f[2]
		}
	}
	var all []place
	for line := range strings.Lines(mounts) {
		// 36 32 0:33 /root /where options [more] - type source options
		left, right, _ := strings.Cut(strings.TrimSpace(line), " - ")
		l, r := strings.Fields(left), strings.Fields(right)
		if len(l) < 5 || len(r) < 3 {
			continue
		}
		root, top := l[3], l[4]
		p := place{version: v2, top: top}
		switch {
		case r[0] == "cgroup" && strings.Contains(","+r[2]+",", ",memory,"):
			p.version = v1
		case r[0] != "cgroup2":
			continue
		}
		group, ok := in[r[0] == "cgroup2"]
		if !ok {
			continue
		}
		p.dir = top
		// A container may mount only its own cgroup, while /proc/self/cgroup shows the host's path. Strip
		// the mount's root from that path.
		if below, ok := strings.CutPrefix(group, strings.TrimSuffix(root, "/")); ok && !strings.Contains(group, "..") {
			p.dir = path.Join(top, below)
		}
		all = append(all, p)
	}
	return all
}

func readLimit(host fs.FS, v version, dir string) (Limit, bool) {
	file := path.Join(dir, v.limit)
	limit, err := readNumber(host, file)
	if err != nil || limit >= 1<<62 { // unlimited: "max" in version 2, a huge number in version 1
		return Limit{}, false
	}
	used, err := readNumber(host, path.Join(dir, v.used))
	if err != nil {
		return Limit{}, false
	}
	stat, _ := fs.ReadFile(host, strings.TrimPrefix(path.Join(dir, "memory.stat"), "/")) // if missing, nothing counts as reclaimable
	for line := range strings.Lines(string(stat)) {
		name, text, _ := strings.Cut(strings.TrimSpace(line), " ")
		for _, c := range v.cache {
			if n, err := strconv.ParseUint(text, 10, 64); err == nil && name == c {
				used -= min(n, used)
			}
		}
	}
	return Limit{File: file, Bytes: limit, Used: used}, true
}

func readNumber(host fs.FS, file string) (uint64, error) {
	b, err := fs.ReadFile(host, strings.TrimPrefix(file, "/"))
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(strings.TrimSpace(string(b)), 10, 64)
}
