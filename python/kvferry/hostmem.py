"""Estimates how much memory this process can allocate before it is OOM-killed. Mirrors internal/hostmem."""

from __future__ import annotations

import math
import os.path
from pathlib import Path

# By file system type: a cgroup's limit file, its usage file, and its reclaimable entries in memory.stat.
FILES = {
    "cgroup": ("memory.limit_in_bytes", "memory.usage_in_bytes", ("total_active_file", "total_inactive_file")),
    "cgroup2": ("memory.max", "memory.current", ("active_file", "inactive_file", "slab_reclaimable")),
}


def free(host: str = "/") -> float:
    """Returns the free bytes of the host or the tightest cgroup, whichever is less. Returns infinity if unknown."""
    return min(_machine(host, "MemAvailable:"), _cgroups(host))


def most(host: str = "/") -> float:
    """Returns an upper bound on the free bytes after the host has reclaimed all file system caches."""
    return min(_machine(host, "MemTotal:"), _cgroups(host))


def _machine(host: str, name: str) -> float:
    return next((int(line.split()[1]) << 10 for line in _lines(host, "proc/meminfo") if line.startswith(name)), math.inf)


def _cgroups(host: str) -> float:
    """Returns the smallest free memory among this process's cgroup and its ancestors."""
    groups = {}
    for line in _lines(host, "proc/self/cgroup"):
        number, controllers, path = line.split(":", 2)
        if number == "0" and not controllers:
            groups["cgroup2"] = path
        elif "memory" in controllers.split(","):
            groups["cgroup"] = path
    least = math.inf
    for line in _lines(host, "proc/self/mountinfo"):
        # 36 32 0:33 /root /where options [more] - type source options
        left, _, right = line.partition(" - ")
        root, top = left.split()[3:5]
        kind, *_, options = right.split()
        if kind not in groups or (kind == "cgroup" and "memory" not in options.split(",")):
            continue
        # A container may see only its own cgroup, mounted as the root but listed under its path on the host.
        below = os.path.relpath(groups[kind], root)
        place = top if below.startswith("..") else os.path.normpath(os.path.join(top, below))
        while True:
            least = min(least, _free(host + place, kind))
            if place in (top, "/"):
                break
            place = os.path.dirname(place)
    return least


def _free(cgroup: str, kind: str) -> float:
    limit, used, cache = FILES[kind]
    try:
        bytes_free = int(Path(cgroup, limit).read_text()) - int(Path(cgroup, used).read_text())
    except (OSError, ValueError):  # "max": it has no limit
        return math.inf
    given_back = (line.split() for line in _lines(cgroup, "memory.stat"))
    return max(0, bytes_free + sum(int(value) for name, value in given_back if name in cache))


def _lines(folder: str, file: str) -> list[str]:
    try:
        return Path(folder, file).read_text().splitlines()
    except OSError:
        return []
