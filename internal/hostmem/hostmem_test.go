package hostmem

import (
	"fmt"
	"strings"
	"testing"
	"testing/fstest"
)

const g = 1 << 30

// host returns a fake machine with 64 GiB, of which 48 are available. files alternates names and contents.
func host(cgroup, mount string, files ...string) fstest.MapFS {
	f := fstest.MapFS{
		"proc/meminfo":        {Data: []byte("MemTotal:       67108864 kB\nMemFree:  1 kB\nMemAvailable:   50331648 kB\n")},
		"proc/self/cgroup":    {Data: []byte(cgroup)},
		"proc/self/mountinfo": {Data: []byte("22 28 0:21 / /proc rw,relatime - proc proc rw\n" + mount)},
	}
	for i := 0; i < len(files); i += 2 {
		f[files[i]] = &fstest.MapFile{Data: []byte(files[i+1] + "\n")}
	}
	return f
}

func TestTheTightestCgroupLimitIsFound(t *testing.T) {
	size := func(n uint64) string { return fmt.Sprint(n * g) }
	const v2mount = "30 23 0:26 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw,nsdelegate\n"
	const v1mount = "36 32 0:33 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory\n" +
		"37 32 0:34 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu\n42 32 0:39 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n"
	for name, c := range map[string]struct {
		host fstest.MapFS
		free uint64
		file string // the file with the tightest limit; "" if there is no limit
	}{
		"no cgroups": {host("", ""), 48 * g, ""},
		"a container, version 2": {
			host("0::/\n", v2mount, "sys/fs/cgroup/memory.max", size(8), "sys/fs/cgroup/memory.current", size(3)),
			5 * g, "/sys/fs/cgroup/memory.max",
		},
		"a service of systemd, whose slice has less": {
			host("0::/system.slice/kvferry.service\n", v2mount,
				"sys/fs/cgroup/system.slice/kvferry.service/memory.max", size(32), "sys/fs/cgroup/system.slice/kvferry.service/memory.current", size(1),
				"sys/fs/cgroup/system.slice/memory.max", size(40), "sys/fs/cgroup/system.slice/memory.current", size(30)),
			10 * g, "/sys/fs/cgroup/system.slice/memory.max",
		},
		"a job of Slurm, version 1": {
			host("9:name=systemd:/\n4:memory:/slurm/uid_1/job_2/step_0/task_0\n0::/\n", v1mount,
				"sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712", "sys/fs/cgroup/memory/memory.usage_in_bytes", size(50),
				"sys/fs/cgroup/memory/slurm/uid_1/job_2/memory.limit_in_bytes", size(16), "sys/fs/cgroup/memory/slurm/uid_1/job_2/memory.usage_in_bytes", size(1)),
			15 * g, "/sys/fs/cgroup/memory/slurm/uid_1/job_2/memory.limit_in_bytes",
		},
		"a container that sees its own cgroup, version 1": {
			host("4:memory:/docker/abc/child\n", strings.Replace(v1mount, "0:33 / ", "0:33 /docker/abc ", 1),
				"sys/fs/cgroup/memory/child/memory.limit_in_bytes", size(4), "sys/fs/cgroup/memory/child/memory.usage_in_bytes", size(1)),
			3 * g, "/sys/fs/cgroup/memory/child/memory.limit_in_bytes",
		},
		"the file cache is free": {
			host("0::/\n", v2mount, "sys/fs/cgroup/memory.max", size(8), "sys/fs/cgroup/memory.current", size(8),
				"sys/fs/cgroup/memory.stat", "anon 1\nfile 9\nshmem 3\nactive_file "+size(1)+"\ninactive_file "+size(4)),
			5 * g, "/sys/fs/cgroup/memory.max",
		},
		"no limit": {
			host("0::/\n", v2mount, "sys/fs/cgroup/memory.max", "max", "sys/fs/cgroup/memory.current", size(8)), 48 * g, "",
		},
	} {
		free, err := Free(c.host)
		if err != nil || free != c.free {
			t.Errorf("%s: %d bytes are free, %v, want %d", name, free, err, c.free)
		}
		if c.file == "" {
			continue
		}
		if err := Fits(c.host, c.free); err != nil {
			t.Errorf("%s: Fits rejects the free amount: %v", name, err)
		}
		if err := Fits(c.host, c.free+1); err == nil || !strings.Contains(err.Error(), c.file) {
			t.Errorf("%s: a byte more than is free: got %v, want an error with %s", name, err, c.file)
		}
	}
}

func TestTheErrorHasBothNumbers(t *testing.T) {
	h := host("0::/\n", "30 23 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n",
		"sys/fs/cgroup/memory.max", fmt.Sprint(8*g), "sys/fs/cgroup/memory.current", fmt.Sprint(2*g))
	const want = "40.00 GiB more are needed, but only 6.00 GiB of the 8.00 GiB that /sys/fs/cgroup/memory.max allows are free"
	if err := Fits(h, 40*g); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got  %v\nwant %s", err, want)
	}
	if err := Fits(host("", ""), 65*g); err == nil || !strings.Contains(err.Error(), "65.00 GiB are needed, and this machine has 64.00 GiB") {
		t.Error(err)
	}
	if err := Fits(host("", ""), 60*g); err != nil {
		t.Error(err)
	}
}

func TestMalformedMeminfoIsAnError(t *testing.T) {
	for text, want := range map[string]string{"MemFree: 1 kB\n": "MemAvailable is missing", "MemAvailable: x kB\n": `MemAvailable is "x kB"`} {
		h := fstest.MapFS{"proc/meminfo": {Data: []byte(text)}}
		if _, err := Free(h); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}

func TestThisMachineIsRead(t *testing.T) {
	if free, err := Free(Host); err != nil || free == 0 {
		t.Errorf("%d bytes are free, %v", free, err)
	}
}
