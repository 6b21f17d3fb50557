"""The command python -m kvferry.selftest."""

from __future__ import annotations

import argparse
import importlib.metadata
import json
import os
import platform
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from ..node import program
from . import speed
from .load import LOADS
from .side import run_side

SECONDS = 60.0  # limit for one run, which takes 1 to 2 s on an idle machine

# The test forms its own cluster, so it inherits only the user's data transport settings.
SETTINGS = ("KVFERRY_PROVIDERS", "KVFERRY_CHECKSUM", "KVFERRY_RDMA_DEVICE")


def versions() -> Iterator[str]:
    """Yields the software versions and machine details for the report."""
    for name in ("kvferry", "protobuf", "numpy", "torch", "sglang", "vllm"):
        try:
            yield f"{name} {importlib.metadata.version(name)}"
        except importlib.metadata.PackageNotFoundError:
            continue
    yield f"Python {platform.python_version()}"
    yield f"{platform.system()} {platform.release()} {platform.machine()}"
    yield f"{os.cpu_count()} CPUs"


def run(device: str, load: str = "check", providers: str = "") -> float:
    """Runs both sides and prints the result. Returns the GB/s that decode received, or 0 on failure.

    providers: overrides the user's provider setting.
    """
    with tempfile.TemporaryDirectory(prefix="kvferry-") as folder:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("KVFERRY_") or name in SETTINGS}
        environment |= {"TMPDIR": folder, "KVFERRY_CLUSTER": f"selftest-{os.getpid()}"}
        if providers:
            environment["KVFERRY_PROVIDERS"] = providers
        sides = {}
        for side in ("prefill", "decode"):
            with Path(folder, side).open("w") as log:
                command = [sys.executable, "-m", "kvferry.selftest", "--side", side, "--device", device, "--load", load]
                sides[side] = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=log, text=True)
        end = time.monotonic() + SECONDS
        good, received = True, 0.0
        for side, process in sides.items():
            try:
                output = process.communicate(timeout=max(1.0, end - time.monotonic()))[0]
            except subprocess.TimeoutExpired:
                process.kill()
                output = process.communicate()[0]
                print(f"{side}: timed out after {SECONDS:g} s")
            log_text = Path(folder, side).read_text()
            if process.returncode != 0 or not output:
                good = False
                print(f"{side}: FAILED; the end of its log:\n{log_text[-4000:]}")
                continue
            r = json.loads(output)
            good = good and r["complete"] == LOADS[load].rooms and r["wrong"] == 0
            by = "/".join(sorted(set(re.findall('"provider": "([a-z]+)"', log_text)))) or "nothing"
            rooms = f"{r['complete']} of {LOADS[load].rooms} rooms complete in {r['rooms_seconds']:.3f} s"
            print(f"{side + ':':9} paired in {r['pair_seconds']:.2f} s; {rooms}, {r['moved']:,} bytes by {by}, {r['wrong']} rows wrong")
            for cause in r["causes"]:
                print("         ", cause)
            received = r["moved"] / 1e9 / r["rooms_seconds"]
    return received if good else 0.0


def measure(device: str) -> bool:
    """Prints the throughput of requests through rings, and of each stage alone. Returns True on success."""
    out, back = speed.copies(device)
    for provider in ("shm", "tcp"):
        rate = run(device, "speed", provider)
        if not rate:
            return False
        parts = {"copies out": out, provider: speed.provider(provider), "copies in": back}
        slowest = min(parts, key=lambda part: parts[part])
        alone = ", ".join(f"{part} {rate:.1f}" for part, rate in parts.items())
        print(f"speed:    {rate:.1f} GB/s by ring and {provider}, {rate / parts[slowest]:.2f} of the slowest part alone (GB/s: {alone})")
    return True


def check(device: str, timed: bool) -> bool:
    """Prints the whole report. Returns True on success."""
    print("KVFerry selftest:", ", ".join(versions()))
    if device not in ("shared", "cpu"):
        try:
            import torch

            print("device:  ", torch.cuda.get_device_name(device), "with CUDA", torch.version.cuda)
        except Exception as e:  # no torch, no CUDA, or no such device
            print(f"FAILED: device {device} cannot be used: {e}")
            return False
    print("program: ", subprocess.run([program.path(), "version"], capture_output=True, text=True, check=True).stdout.strip())
    good = run(device) > 0 and (device == "shared" or not timed or measure(device))
    print("Every byte is where it belongs." if good else "FAILED: this installation does not work; see the errors above.")
    return good


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m kvferry.selftest", description="Checks an installation of KVFerry.")
    parser.add_argument("--side", choices=["prefill", "decode"], help=argparse.SUPPRESS)
    parser.add_argument("--load", choices=sorted(LOADS), default="check", help=argparse.SUPPRESS)
    parser.add_argument(
        "--device",
        default="shared",
        help="where the cache is: shared with the node; or behind a ring, in ordinary memory (cpu; needs numpy) or a GPU (cuda)",
    )
    parser.add_argument("--no-speed", action="store_true", help="check the bytes, but measure no rates")
    arguments = parser.parse_args()
    if arguments.side:
        print(json.dumps(run_side(arguments.side, arguments.device, LOADS[arguments.load], SECONDS)))
    elif not check(arguments.device, not arguments.no_speed):
        sys.exit(1)


if __name__ == "__main__":
    main()
