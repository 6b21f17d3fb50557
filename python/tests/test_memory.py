"""Shared memory regions and their tensors."""

from __future__ import annotations

import contextlib
import errno
import gc
import math
import mmap
import os
from pathlib import Path

import numpy as np
import pytest

from kvferry import Region, Tensor, hostmem, memory


def test_a_region_cannot_shrink() -> None:
    region = Region(mmap.PAGESIZE + 1)
    assert region.length == 2 * mmap.PAGESIZE
    with pytest.raises(PermissionError):
        os.ftruncate(region.fd, mmap.PAGESIZE)


def test_an_address_leads_to_its_region() -> None:
    region = Region(memory.size(100, mmap.PAGESIZE))
    arrays = [region.array((100,), np.uint8), region.array((mmap.PAGESIZE // 4,), np.float32)]
    assert [memory.find(array.ctypes.data + 3) for array in arrays] == [(region, 3), (region, mmap.PAGESIZE + 3)]
    with pytest.raises(LookupError, match="is in no kvferry"):
        memory.find(np.zeros(10).ctypes.data)
    with pytest.raises(ValueError, match="got 1 bytes, want at most the 0"):
        region.array((1,), np.uint8)


def test_a_region_lives_as_long_as_its_tensors() -> None:
    region = Region(4096)
    descriptor, array = region.fd, region.array((8,), np.uint8)
    del region
    gc.collect()
    array[:] = 5
    assert os.pread(descriptor, 8, 0) == b"\x05" * 8
    file = os.fstat(descriptor)
    del array
    gc.collect()
    with contextlib.suppress(OSError):  # the number is free, or another thread has it by now
        assert not os.path.samestat(os.fstat(descriptor), file)


def test_a_torch_tensor_uses_the_memory_of_its_region() -> None:
    torch = pytest.importorskip("torch")
    region = Region(memory.size(96, 96))
    tensors = [region.tensor((2, 3, 4, 2), torch.bfloat16) for _ in range(2)]
    tensors[1][:] = 1
    assert region[mmap.PAGESIZE :][:2] == b"\x80\x3f"
    found = Tensor.of("k", dict(enumerate(tensors)))
    assert (found.page_stride, found.row_stride, found.head_stride) == (48, 16, 4)


def test_a_tensor_description_follows_the_array_strides() -> None:
    whole = Region(1 << 16).array((2, 10, 3, 4, 5), np.float32)  # keys and values, page, head, token, element
    keys = whole[0].transpose(0, 2, 1, 3)
    found = Tensor.of("k", {4: keys, 2: whole[1].transpose(0, 2, 1, 3)}, head_low=6)
    assert (found.head_low, found.head_high, found.page_tokens) == (6, 9, 4)
    assert (found.page_stride, found.row_stride, found.head_stride) == (240, 20, 80)
    assert [(layer.layer, layer.offset, layer.pages) for layer in found.layers] == [(2, 2400, 10), (4, 0, 10)]
    with pytest.raises(ValueError, match="k, layer 0: got strides"):
        Tensor.of("k", {0: keys[..., ::2]})
    with pytest.raises(ValueError, match="arrays of 2 kinds"):
        Tensor.of("k", {0: keys, 1: whole[0]})


def test_a_region_is_allocated_before_first_use() -> None:
    region = Region(3 << 20)
    assert os.fstat(region.fd).st_blocks * 512 >= 3 << 20


def test_insufficient_memory_raises_a_memory_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def full(fd: int, offset: int, length: int) -> None:
        if offset >= 256 << 20:
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "posix_fallocate", full)
    monkeypatch.setattr(hostmem, "most", lambda: 2 << 30)
    monkeypatch.setattr(hostmem, "free", lambda: 1 << 30)
    with pytest.raises(MemoryError, match="got 4294967296 bytes, want at most the 2147483648 that"):
        Region(4 << 30)
    # More than the free memory is attempted, because file system caches can be reclaimed.
    with pytest.raises(MemoryError, match="got 1610612736 bytes, of which the kernel gives 268435456, want"):
        Region(3 << 29)
    monkeypatch.setattr(hostmem, "free", lambda: 1 << 20)
    with pytest.raises(MemoryError, match="got 2097152 bytes, but after reserving 0 the host or container has only 1048576 free"):
        Region(2 << 20)


@pytest.mark.parametrize(
    ("group", "mount", "folder", "names"),
    [
        ("0::/", "/ /sys/fs/cgroup rw - cgroup2 cgroup2 rw", "", ("max", "current", "inactive_file")),
        ("0::/a/b", "/ /sys/fs/cgroup rw - cgroup2 cgroup2 rw", "a", ("max", "current", "active_file")),
        (
            "4:memory:/docker/x/y",
            "/docker/x /sys/fs/cgroup rw - cgroup cgroup rw,memory",
            "y",
            ("limit_in_bytes", "usage_in_bytes", "total_active_file"),
        ),
        (
            "4:memory:/elsewhere",
            "/docker/x /sys/fs/cgroup rw - cgroup cgroup rw,memory",
            "",
            ("limit_in_bytes", "usage_in_bytes", "total_active_file"),
        ),
    ],
)
def test_cgroup_limits_cap_the_free_memory(tmp_path: Path, group: str, mount: str, folder: str, names: tuple[str, str, str]) -> None:
    (tmp_path / "proc/self").mkdir(parents=True)
    assert (hostmem.free(str(tmp_path)), hostmem.most(str(tmp_path))) == (math.inf, math.inf)
    (tmp_path / "proc/meminfo").write_text("MemTotal: 64 kB\nMemAvailable: 48 kB\n")
    (tmp_path / "proc/self/cgroup").write_text(f"9:name=systemd:/\n{group}\n")
    (tmp_path / "proc/self/mountinfo").write_text(f"22 28 0:21 / /proc rw - proc proc rw\n30 23 0:26 {mount}\n")
    assert (hostmem.free(str(tmp_path)), hostmem.most(str(tmp_path))) == (48 << 10, 64 << 10)
    limited = tmp_path / "sys/fs/cgroup" / folder
    limited.mkdir(parents=True)
    limit, used, cache = names
    (limited / f"memory.{limit}").write_text("9000\n")
    (limited / f"memory.{used}").write_text("8000\n")
    (limited / "memory.stat").write_text(f"anon 1\n{cache} 500\n")
    assert (hostmem.free(str(tmp_path)), hostmem.most(str(tmp_path))) == (1500, 1500)
