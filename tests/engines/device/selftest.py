"""Runs `python -m kvferry.selftest --device cuda` on the simulated GPU, with the simulated cards of the software fabric."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from ..fault import in_place_of
from ..lab import ROOT, Workplace
from ..processes import Process, free_ports
from . import HERE, environment

LIMIT_S = 900
RIGHT = "every byte is right; a planted wrong byte fails its room"
SMALL_OUTBOX = {"KVFERRY_RING_MIB": "16"}  # the selftest copies a whole outbox again and again

# Runs in each process of the selftest. Triton's interpreter and a CPU's products need far smaller loads than a GPU.
SITE = """
import dataclasses, os, sys
import simulated_gpu
simulated_gpu.install()
if "kvferry.selftest.rank" in sys.orig_argv:
    import torch
    from kvferry import limits
    from kvferry.device import gpu, kernel
    from kvferry.selftest.load import LOADS
    limits.SELFTEST_COPY_BYTES, limits.SELFTEST_MATRIX_ROWS = 1 << 20, 64
    limits.SELFTEST_CACHE_SHARE = 0.02
    LOADS["speed"] = dataclasses.replace(LOADS["speed"], layers=1, pages=16, lengths=(64, 64))
    role = os.path.basename(sys.orig_argv[-1]).partition("-")[0]
    def refuse(*args, **options):
        raise RuntimeError("refused on purpose")
{}
"""

# Notes each way through the kernel.
WATCHED = """
    move = kernel._move
    def watched(piece, region, scatter, first, tiles, width):
        with open({!r}, "a") as file:
            print(width, bool(kernel.tl.load(region + 2) != 0), bool(scatter != 0), file=file)
        move(piece, region, scatter, first, tiles, width)
    kernel._move = watched
"""

# Leaves out the other ways, which take minutes.
ONLY_THE_POOL = """
elif "kvferry.selftest" in sys.orig_argv:
    from kvferry.selftest import steps
    steps.WAYS["verbs"], steps._Clock, steps._try_outbox = (), lambda *_: None, lambda *_: None
"""

OTHER_POOL = """
    other = lambda length: globals().setdefault("kept", torch.zeros(length, dtype=torch.uint8, pin_memory=True)).data_ptr()
    gpu.mapped = lambda pinned, device: gpu._tensor_at(other(len(pinned)), len(pinned), device)
"""

NO_EXPORT = """
    from kvferry.device import drivers
    drivers.Nvidia.export = lambda *args: open("/no/such/driver")
"""

# Each run has a fault at either side, and must fail with these lines. The first has one GPU, which MIG divides.
FAULTS = {
    """
    torch.cuda.device_count = lambda: 1
    from simulated_gpu.runtime import change
    change(mig="0")
    setattr(*((gpu, "pin") if role == "prefill" else (gpu.Graph, "__init__")), refuse)
    """: ["prefill GPU 0: the ring cannot be pinned", "decode GPU 0: the kernel does not run", "decode GPU 0: the checksums do not work"],
    """
    if role == "prefill":
        sys.modules["kvferry.device.kernel"] = sys.modules["triton"] = None
    else:
        from kvferry.device.local import LocalNode
        LocalNode.run = lambda *given, right=LocalNode.run: [bytes([found[0] ^ 1]) + found[1:] for found in right(*given)]
    """: ["prefill GPU 0: the kernel does not run", "prefill GPU 0: the checksums do not work", "decode GPU 1: the checksums do not work"],
}

# It leaves out the other ways, and has the ranks run the line for the current path at each attachment.
BY_PATH = """
import pathlib
note, lines = pathlib.Path(__file__).with_name("path"), {!r}
if "kvferry.selftest.rank" in sys.orig_argv:
    import time
    from kvferry.device import outboxes
    from kvferry.selftest import cache
    from simulated_gpu.runtime import change
    def attach(self, *args, attach=cache.Memory.attach, **options):
        exec(lines.get(note.exists() and note.read_text(), ""), globals(), {{"rank": sys.modules["__main__"]}})
        return attach(self, *args, **options)
    cache.Memory.attach = attach
    def at_kill(rank, act):
        rank.Rank.survive = lambda self, survive=rank.Rank.survive: (act(self), survive(self))[1]
elif "kvferry.selftest" in sys.orig_argv:
    from kvferry.selftest import links, steps
    steps.WAYS = dict.fromkeys(steps.WAYS, ())
    def check(self, check=links._Link.check):
        note.write_text(self._path)
        if lines[self._path] == "# by the ring":
            self._way = self._way._replace(path="ring")
        check(self)
    links._Link.check = check
"""

# The ranks have AMD's GPUs, and find them in one xGMI hive.
LIKE_AMD = """
    import pathlib
    from kvferry.device import drivers
    from simulated_gpu import amd
    drivers.PCI_DEVICES = pathlib.Path({!r})
    amd.pretend()
"""

KILLED = "when prefill is killed during a copy"
REFUSED = "WARNING: {}: not available although the GPUs have a link, because"
# Each run has a fault for peer and one for fabric, with the beginning of its line in the report.
LINK_FAULTS = {
    "refusals": {
        "change(faults='cuMemExportToShareableHandle=801')": f"{REFUSED} prefill's driver refuses to export memory",
        "change(faults='cuMemImportFromShareableHandle=800')": f"{REFUSED} decode's driver refuses to map or read prefill's memory",
    },
    "copies": {
        "change(faults='link=226')": "FAILED: {}: decode's GPU fails when it reads prefill's memory",
        "change(faults='cudaMemcpyAsync=801')": f"{REFUSED} decode's driver refuses to map or read prefill's memory",
    },
    "hangs": {
        "change(faults='cuMemImportFromShareableHandle=hang')": "FAILED: {}: decode's driver hangs when it maps prefill's memory",
        "change(faults='cuMemExportToShareableHandle=hang')": "FAILED: {}: prefill's driver hangs when it exports memory",
    },
    "bytes": {
        "change(faults='cuMemImportFromShareableHandle=other')": "FAILED: {}: decode's driver maps other bytes than prefill's",
        "outboxes.Connection.map = lambda c, n, at, size, map=outboxes.Connection.map, **more: "
        "map(c, n, at + 16 * (role == 'decode'), size, **more)": "FAILED: {}: rooms fail as corrupt",
    },
    "death": {
        "at_kill(rank, lambda _: os.abort())": f"FAILED: {{}}: decode dies or hangs {KILLED}: decode-0 has ended with exit code -6",
        "outboxes.Outboxes.unmap = lambda *args: None": "WARNING: {}: prefill's GPU still lacks ",
    },
    "survival": {
        "at_kill(rank, lambda _: time.sleep(600))": f"FAILED: {{}}: decode dies or hangs {KILLED}: waited in vain",
        "at_kill(rank, lambda _: change(faults='link=226'))": f"FAILED: {{}}: decode's GPU fails {KILLED}",
    },
    "orphans": {
        "at_kill(rank, lambda self: setattr(self._exposed[0], '_address', torch.zeros_like(self._exposed[0]._copy).data_ptr()))": (
            f"FAILED: {{}}: the outbox changes under decode's copies {KILLED}"
        ),
        "at_kill(rank, lambda self: (setattr(type(self._exposed[1]), 'cause', property(lambda _: None, lambda *_: None)), "
        "setattr(self._exposed[0], '_scatter', lambda *given: rank.native.set_error(given[2], ''))))": (
            f"FAILED: {{}}: a room completes with wrong bytes {KILLED}"
        ),
    },
    "counters": {
        "# by the ring": "FAILED: {}: bytes by the node's counters: got peer 0, fabric 0, direct 0, ring ",
        "cache.Memory.works = lambda self: False": f"FAILED: {{}}: decode's GPU fails {KILLED}",
    },
}


def on_one_host(lab: Workplace) -> str:
    """The selftest passes by every way, and its kernel gathers and scatters in each width, with and without a view."""
    seen = lab.scratch() / "seen"
    with _fabric(lab, {}) as variables:
        code, output = _end(_start(lab, WATCHED.format(str(seen)), variables | {"FABRIC_HOST": "prefill"}, links="fabric"))
    assert code == 0 and "WARNING" not in output and "leaves out the NICs" not in output and "HiSparse" not in output, output
    wanted = [f"{rank}: copies by Triton, pinned yes, checksums yes, exported yes" for rank in ("prefill GPU 0", "decode GPU 1")]
    wanted += [
        "nearest NIC 1: mlx5_1:1",
        "and views: every byte is right",
        "prefill attaches ",
        "decode attaches ",
        "the checksums alone, at ",
    ]
    for way in "direct by verbs", "ring by verbs", "ring by shm", "ring by tcp", "ring by shm through an outbox":
        wanted += [f"{way}: {RIGHT}", f"{way}, alone: ", f"{way}, beside matrix products: ", f"{way.split()[2]} between host memory "]
    for path in "peer", "fabric":
        wanted += [
            f"{path}: {RIGHT}",
            f"{path}, alone: ",
            "a plain copy between the GPUs",
            f"{path}, beside matrix products: ",
            *_proof(path),
        ]
    assert not (missing := [line for line in wanted if line not in output]), f"want {missing}:\n{output}"
    ways = {f"{width} {view} {scatter}" for width in (16, 4, 1) for view in (False, True) for scatter in (False, True)}
    assert set(seen.read_text().splitlines()) == ways, f"the kernel has run only as {set(seen.read_text().splitlines())}"
    return f"seven ways, and {len(ways)} ways through the kernel"


def with_host_pool(lab: Workplace) -> str:
    """With its flag, the selftest moves a cache into pinned memory, and fails if the GPU sees other memory there."""
    lab.verdicts.expect("different")
    name = "into a host pool, as with HiSparse"
    code, output = _end(_start(lab, ONLY_THE_POOL, {}, "--hisparse"))
    assert code == 0 and f"{name}: {RIGHT}" in output and f"{name}, alone: " in output, output
    code, output = _end(_start(lab, OTHER_POOL + ONLY_THE_POOL, {}, "--hisparse", "--no-speed"))
    assert code == 1 and f"FAILED: {name}: an engine cannot attach" in output and "the host pool of HiSparse" in output, output
    return "the selftest passes with a host pool, and names one that the GPU does not reach"


def with_faults(lab: Workplace) -> str:
    """The selftest fails if a rank does without its kernel, its graph, pinning or sums. It only reports a driver that exports nothing."""
    lab.verdicts.expect("different", "unchecked")  # a selftest that fails keeps its nodes' logs, with its planted byte
    for fault, wanted in FAULTS.items():
        with _fabric(lab, {}) as variables:
            code, output = _end(_start(lab, NO_EXPORT + fault, variables | {"FABRIC_HOST": "prefill"}, "--no-speed"))
        report = output.partition("---- The report")[2]
        got = [line for line in re.findall("^FAILED: (.*)", report, re.MULTILINE)[:-1] if "not verified" not in line]
        assert code == 1 and got == wanted and "direct by verbs: not available\n" in report, f"want {wanted}:\n{output}"
        assert "do not work together" not in output, output
        why = "MIG divides" if "mig=" in fault else "the GPUs have no NVLink or xGMI"
        assert re.search(f"peer: not tried, because {why}.*\nfabric: not tried, because prefill GPU 0 is in no", report), output
    return f"{sum(map(len, FAULTS.values()))} failures are named"


def with_link_faults(lab: Workplace) -> str:
    """The selftest names each fault of a link, and goes on with the next path. A refusal leaves the exit code at 0."""
    lab.verdicts.expect("different")
    for faults in LINK_FAULTS.values():
        paths = "peer", "fabric"
        change = BY_PATH.format(dict(zip(paths, faults, strict=True)))
        code, output = _end(_start(lab, change, {}, "--no-speed", links="fabric"))
        got = re.findall("^(?:FAILED|WARNING): (?:peer|fabric).*", output.partition("---- The report")[2], re.MULTILINE)
        wanted = list(map(str.format, faults.values(), paths))
        assert len(got) == len(wanted) and all(map(str.startswith, got, wanted)), f"want {wanted}:\n{output}"
        assert code == any(line.startswith("FAILED") for line in wanted) and "alone: " not in output, output
    return f"{sum(map(len, LINK_FAULTS.values()))} faults are named"


def by_links(lab: Workplace) -> str:
    """One GPU without NVLink passes by peer, and so do two with AMD's calls. Two hosts of one NVLink domain pass by fabric."""
    one, two = (f"    torch.cuda.device_count = lambda: {count}" for count in (1, 2))
    code, output = _end(_start(lab, one + BY_PATH.format({"peer": ""}), SMALL_OUTBOX, "--no-speed"))
    wanted = [f"peer: {RIGHT}", *_proof("peer"), "fabric: not tried, because prefill GPU 0 "]
    assert code == 0 and "WARNING" not in output and all(line in output for line in wanted), output
    devices = lab.scratch()
    for bus in "0000:17:00.0", "0000:18:00.0":
        (hive := devices / bus / "xgmi_hive_info").mkdir(parents=True)
        (hive / "xgmi_hive_id").write_text("1\n")
    as_the_node = "assert os.environ['KVFERRY_PATHS'] == 'peer'"  # on AMD, a rank would else never export for the direct path
    code, output = _end(_start(lab, LIKE_AMD.format(str(devices)) + BY_PATH.format({"peer": as_the_node}), {}, links="nvlink"))
    wanted += ["peer, alone: ", "a plain copy between the GPUs"]
    assert code == 0 and "WARNING" not in output and all(line in output for line in wanted), output
    address = f"127.0.0.2:{free_ports(1)[0]}"
    decode = _start(lab, two, {}, "--listen", address, links="fabric")
    try:
        ends = _end(_start(lab, two, {}, "--peer", address, links="fabric")), _end(decode)
    finally:
        decode.stop()
    for code, output in ends:
        wanted = [f"fabric, for 4 of 4 pairs of ranks: {RIGHT}", "GB/s, fabric, to each rank of decode", *_proof("fabric")]
        assert code == 0 and "WARNING" not in output and all(line in output for line in wanted), output
    return "peer on one GPU and with AMD's calls, and fabric between two hosts"


def between_hosts(lab: Workplace) -> str:
    """Between two hosts with three GPUs each, the selftest names the rail that is dead, the far one and the slow one."""
    three, address = "    torch.cuda.device_count = lambda: 3", f"127.0.0.2:{free_ports(1)[0]}"
    with _fabric(lab, {"decode": {"Dropping": [1]}, "prefill": {"Crawling": [2]}}) as variables:
        variables |= {"KVFERRY_VERIFY": "off"}  # for the rates, which would else be those of Triton's interpreter
        variables |= {"KVFERRY_RDMA_ALL_CARDS": "true"}  # likewise: the GPU of the dead rail would else take the ring
        decode = _start(lab, three, variables | {"FABRIC_HOST": "decode"}, "--listen", address)
        try:
            prefill = _end(_start(lab, three, variables | {"FABRIC_HOST": "prefill"}, "--peer", address))
            ends = prefill, _end(decode)
        finally:
            decode.stop()
    for code, output in ends:
        report = output.partition("---- The report")[2]
        assert code == 0 and f"direct by verbs, for 9 of 9 pairs of ranks: {RIGHT}" in report, output
        assert re.findall("(.*) attaches .* GiB of each of 3 GPUs in", report) == ["prefill", "decode"], output
        assert re.findall("dead rail: (.*) does not", report) == ["decode NIC 1"], output
        assert re.findall("far rail: bytes of (.*) took", report) == ["decode GPU 1"], output
        assert re.search("slow rail: prefill GPU 2 by NIC 2 reaches .* the best pair", report), output
        assert len(re.findall(r"from prefill GPU \d: +[\d.e-]+ +[\d.e-]+\* +[\d.e-]+\n", report)) == 3, output
    return "a dead, a far and a slow rail are named on both hosts"


def _proof(path: str) -> list[str]:
    """Returns the lines that follow a path's check of the bytes."""
    killed = "prefill is killed during a copy; decode and its GPU go on, and its room fails"
    return [f"{path}: {text}" for text in ("by the node's counters, all ", killed, "prefill's GPU has its memory back within ")]


@contextlib.contextmanager
def _fabric(lab: Workplace, faults: Mapping[str, Mapping[str, list[int]]]) -> Iterator[dict[str, str]]:
    """Gives the package a program whose nodes have simulated cards. Yields the variables that it needs."""
    folder = lab.scratch()
    subprocess.run(["go", "test", "-trimpath", "-c", "-o", str(folder / "hosts"), "./transport/rdma/verbs"], cwd=ROOT, check=True)
    shutil.copy2(lab.program_path, folder / "real")
    (stand_in := folder / "stand-in").write_text(f'#!/bin/sh\nLD_PRELOAD= exec {sys.executable} -I {HERE / "on_fabric.py"} "$@"\n')
    stand_in.chmod(0o755)
    command = [str(folder / "hosts"), "-test.run=TestHostNodesOfTheSelftest"]
    variables = {"KVFERRY_TEST_SOCKETS": str(folder), "KVFERRY_TEST_FAULTS": json.dumps(faults)}
    with (
        (folder / "hosts.log").open("w") as log,
        subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=log) as hosts,
        in_place_of(lab.program_path, stand_in),
    ):
        while not (folder / "decode").exists():
            assert hosts.poll() is None, "the simulated hosts have not started"
            time.sleep(0.1)
        yield {"FABRIC_FOLDER": str(folder), "FABRIC_PROGRAM": str(folder / "real")}


def _start(lab: Workplace, change: str, variables: Mapping[str, str], *arguments: str, links: str = "none") -> Process:
    """Starts the selftest. change: further lines for the processes of its ranks."""
    folder = lab.scratch()
    (folder / "sitecustomize.py").write_text(SITE.format(change))
    base = {name: os.environ[name] for name in ("PATH", "HOME")} | {"PYTHONPATH": f"{folder}:{lab.site}", "TMPDIR": str(folder)}
    base |= {"SIMULATED_GPU_HOST": folder.name} | ({} if links == "none" else SMALL_OUTBOX)
    command = [sys.executable, "-m", "kvferry.selftest", "--device", "cuda", *arguments]
    return Process("selftest", command, environment(base | dict(variables), links=links), folder / "selftest.log")


def _end(process: Process) -> tuple[int | None, str]:
    """Waits for the selftest, and returns its exit code and its output."""
    until = time.monotonic() + LIMIT_S
    while process.alive() and time.monotonic() < until:
        time.sleep(0.5)
    process.stop()
    output = Path(process.log).read_text()
    assert "Traceback" not in output, output
    return process.exit_code, output
