#!/usr/bin/env python3
"""Compares two kvferry binaries on every benchmark, in about seven minutes.

Each benchmark runs with both binaries back to back, and their order alternates between runs.
The table shows the medians. SLOWDOWN is above 1 if NEW is slower. LOST counts the runs in which
NEW was slower. If NEW loses about half of the runs, the difference is noise. Use an idle machine.

Exit codes: 0 on success; 1 if a row exceeds the tolerance; 2 on an error.
"""

import argparse
import json
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator

# The arguments of "kvferry bench", and the seconds per measurement. plan has no duration.
BENCHMARKS = {
    "limits --blocks 64KiB --pool 64MiB": 0.04,
    "transport --provider tcp --block 4KiB,64KiB --pool 64MiB": 0.15,
    "transport --provider tcp --rows strided --block 2KiB --pool 64MiB": 0.15,
    "transport --provider shm --block 4KiB,64KiB --pool 64MiB": 0.08,
    "transport --provider mem --block 64KiB --pool 64MiB": 0.08,
    "plan --tokens 32768": 0.0,
    "rooms --provider tcp": 0.3,
    "rooms --provider shm": 0.3,
    "rooms --provider tcp --bytes 64MiB --pool 64MiB": 0.15,
    # This also covers "rooms --provider shm --bytes 64MiB": the result rows named "inside" measure such rooms.
    "engine --bytes 64MiB": 0.2,
}

# A benchmark takes a few seconds, so one that reaches this limit hangs.
TIMEOUT_SECONDS = 120


def figures(command: str, output: str) -> Iterator[tuple[str, float]]:
    """Yields the name and value of each row in a benchmark's JSON output."""
    if command in ("limits", "transport"):
        keys = ["gb_per_s"] if command == "transport" else ["copy_limit_gb_per_s", "tcp_limit_gb_per_s"]
        for row in map(json.loads, output.splitlines()):
            for key in keys:
                yield f"block {row['block']}: {key}", row[key]
    elif command == "plan":
        yield "build_us", json.loads(output)["build_us"]
    elif command == "rooms":
        for row in json.loads(output)["in_flight"]:
            for key in ("rooms_per_s", "p50_us"):
                yield f"{row['in_flight']} in flight: {key}", row[key]
    else:
        for row in json.loads(output)["sizes"]:
            for side in ("inside", "socket"):
                for key in ("rooms_per_s", "p50_us"):
                    yield f"{row['room_bytes']} bytes, {side}: {key}", row[side][key]


def measure(binary: str, benchmark: str, scale: float) -> dict[str, float]:
    command = [binary, "bench", *benchmark.split(), "-o", "json"]
    if seconds := BENCHMARKS[benchmark]:
        command += ["--rounds", "1", "--seconds", str(seconds * scale)]
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=TIMEOUT_SECONDS * max(1, scale))
        return dict(figures(command[2], done.stdout))
    except (OSError, subprocess.SubprocessError, ValueError, KeyError) as error:
        print(error, getattr(error, "stderr", ""), sep="\n", file=sys.stderr)
        sys.exit(2)


def slowdown(row: str, old: float, new: float) -> float:
    return new / old if row.endswith("_us") else old / new


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", help="path of the baseline binary")
    parser.add_argument("new", help="path of the binary to compare")
    parser.add_argument("--runs", type=int, default=10, help="runs per binary (default: 10)")
    parser.add_argument("--only", default="", help="run only the benchmarks that match this regular expression")
    parser.add_argument("--scale", type=float, default=1, help="multiplier for the duration of each measurement")
    parser.add_argument("--tolerance", type=float, default=5, help="allowed slowdown in percent (default: 5)")
    args = parser.parse_args()
    chosen = [b for b in BENCHMARKS if re.search(args.only, b)]
    if not chosen:
        parser.error(f"--only is {args.only!r}, want a match for one of {list(BENCHMARKS)}")
    if args.runs < 1:
        parser.error(f"--runs is {args.runs}, want at least 1")

    old: dict[str, list[dict[str, float]]] = {b: [] for b in chosen}
    new: dict[str, list[dict[str, float]]] = {b: [] for b in chosen}
    order = [(args.old, old), (args.new, new)]
    began = time.monotonic()
    for run in range(1, args.runs + 1):
        for benchmark in chosen:
            print(f"{time.monotonic() - began:4.0f} s, run {run} of {args.runs}: {benchmark}", file=sys.stderr)
            for binary, results in order:
                results[benchmark].append(measure(binary, benchmark, args.scale))
        order.reverse()

    slower = 0
    print(f"{'':42}{'OLD':>12}{'NEW':>12}  SLOWDOWN  LOST")
    for benchmark in chosen:
        print(benchmark)
        for row in old[benchmark][0]:
            olds, news = [r[row] for r in old[benchmark]], [r[row] for r in new[benchmark]]
            before, after = statistics.median(olds), statistics.median(news)
            ratio = slowdown(row, before, after)
            lost = sum(slowdown(row, a, b) > 1 for a, b in zip(olds, news, strict=True))
            exceeds = ratio > 1 + args.tolerance / 100
            slower += exceeds
            print(f"  {row:40}{before:12.2f}{after:12.2f}{ratio:10.3f}  {lost}/{args.runs}{'  SLOWER' if exceeds else ''}")
    print(f"\nRows more than {args.tolerance:g} % slower: {slower}")
    return 1 if slower else 0


if __name__ == "__main__":
    sys.exit(main())
