"""Times KVFerry, NIXL and Mooncake from Python on the same shuffled pages, in about seven minutes.

Each library has a prefill and a decode process, and the libraries take turns. The two tables at the end have their ratios.
Use an idle machine.

With --device cuda the caches are on the first two GPUs of CUDA_VISIBLE_DEVICES, or on the only one. That needs no root.
"""

from __future__ import annotations

import argparse
import contextlib
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from . import chart, command, gpus, libraries, network
from .pair import PAUSE_SECONDS, WARM_UPS, Pair, Timing, new_seed
from .shapes import CASES, Case
from .tables import print_table, rounded

# The short requests of each round for each latency. A round has one long request.
SHORTS = 7

HOST_CASES = "vllm", "sglang", "deepseek", "runs", "tokens", "unlike-tp"

OURS = {"mapped": libraries.MAPPED, "ring": libraries.RING}
PEERS = {
    "one host": {"NIXL": libraries.NIXL_ONE_HOST, "Mooncake": libraries.MOONCAKE},
    "TCP": {"NIXL": libraries.NIXL_TCP, "Mooncake": libraries.MOONCAKE},
}


@dataclass(frozen=True)
class Costs:
    """The medians of one library in one case. Lower is better for each."""

    latency: float  # seconds of a short request, from decode's call
    push: float  # the same from prefill's last chunk, which finds decode's grant
    rate: float  # seconds for each GB of a long request
    cpu: float  # CPU seconds for each GB of a long request


def warm_up(pairs: dict[str, Pair], pushers: dict[str, Pair], case: Case) -> None:
    """Lets each library set up its paths, and then checks every byte on them."""
    every = {*pairs.values(), *pushers.values()}
    for pair in every:
        with pair.turn():
            pair.use(case.shape)
    for _ in range(WARM_UPS):
        for pair in every:
            with pair.turn():
                pair.transfer(new_seed(), case.short)
        time.sleep(PAUSE_SECONDS)
    long, short = new_seed(), new_seed()
    for pair in every:
        with pair.turn():
            pair.checked_transfer(long, case.long)
    for pair in pushers.values():
        with pair.turn():
            pair.checked_push(short, case.short)


def measure(pairs: dict[str, Pair], pushers: dict[str, Pair], case: Case, rounds: int) -> dict[str, Costs]:
    """Times each library's pair. The pusher of the same name gives the latency from the last chunk."""
    shorts: dict[str, list[Timing]] = {name: [] for name in pairs}
    longs: dict[str, list[Timing]] = {name: [] for name in pairs}
    pushes: dict[str, list[float]] = {name: [] for name in pairs}
    warm_up(pairs, pushers, case)
    for number in range(rounds):
        long, *short = (new_seed() for _ in range(1 + SHORTS))
        pushed = [new_seed() for _ in range(SHORTS)]
        for name, pair in list(pairs.items())[:: -1 if number % 2 else 1]:
            with pair.turn():
                longs[name].append(pair.transfer(long, case.long))
                shorts[name] += [pair.transfer(seed, case.short) for seed in short]
            with pushers[name].turn():
                pushes[name] += [pushers[name].push(seed, case.short) for seed in pushed]
    gb = case.long * case.shape.token_bytes / 1e9
    return {
        name: Costs(
            median(t.seconds for t in shorts[name]),
            median(pushes[name]),
            median(t.seconds for t in longs[name]) / gb,
            median(t.cpu_seconds for t in longs[name]) / gb,
        )
        for name in pairs
    }


def ratios(row: dict[str, Costs], cost: str, peer: str) -> str:
    return "/".join(rounded(getattr(row[peer], cost) / getattr(row[ours], cost)) for ours in OURS)


def short_cells(row: dict[str, Costs]) -> dict[str, str]:
    cells = {}
    for start, cost in (("request", "latency"), ("last chunk", "push")):
        ms = {name: rounded(1e3 * getattr(costs, cost)) for name, costs in row.items()}
        cells[f"from {start}: KVFerry"] = "/".join(ms[ours] for ours in OURS)
        cells |= {f"from {start}: {peer}": f"{ms[peer]} ({ratios(row, cost, peer)})" for peer in PEERS["TCP"]}
    return cells


def long_cells(row: dict[str, Costs]) -> dict[str, str]:
    return {f"{cost}: {peer}": ratios(row, cost.lower(), peer) for cost in ("rate", "CPU") for peer in PEERS["TCP"]}


def print_ratios(found: dict[tuple[str, str], dict[str, Costs]]) -> None:
    print("\nRatios say how many times better KVFerry is, mapped/by its ring. Below 1, the other library wins.")
    heads = "place", "cache and piece"
    print_table("Short requests, in milliseconds (and ratios):", heads, {key: short_cells(row) for key, row in found.items()})
    print_table("Long requests, in ratios:", heads, {key: long_cells(row) for key, row in found.items()})


def draw_ratios(found: dict[tuple[str, str], dict[str, Costs]]) -> str:
    def panel(cost: str) -> chart.Panel:
        return {
            f"{place}: {title}": [min(getattr(row[peer], cost) for peer in PEERS[place]) / getattr(row[ours], cost) for ours in OURS]
            for (place, title), row in found.items()
        }

    title = "How many times as fast KVFerry is as the faster of NIXL and Mooncake, on 2 CPU cores. Left of 1, it loses."
    return chart.draw(title, ("mapped memory", "by the ring"), {"short requests": panel("latency"), "long requests": panel("rate")})


def main() -> None:
    parser = command.parser("peers", __doc__)
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu", help="where the caches are (default: cpu)")
    usual = f"(default: {' '.join(HOST_CASES)}, and with cuda {' '.join(gpus.CASES)})"
    parser.add_argument("--cases", nargs="+", choices=CASES, help=usual)
    lengths = " ".join(map(str, gpus.TOKENS))
    parser.add_argument("--tokens", nargs="+", type=command.positive, help=f"with cuda, the lengths of the prompts (default: {lengths})")
    parser.add_argument("--chart", type=Path, help="also draw the ratios into this SVG file")
    parser.add_argument("--baseline", metavar="PROGRAM", help="also time the ring with another kvferry binary, outside the tables")
    given = command.parse(parser)
    for flag, device in {"tokens": "cuda", "chart": "cpu", "baseline": "cpu"}.items():
        if getattr(given, flag) and given.device != device:
            parser.error(f"--{flag}: got --device {given.device}, want {device}")
    if given.device == "cuda":
        gpus.compare([CASES[name] for name in given.cases or gpus.CASES], given.tokens or gpus.TOKENS, given.program, given.rounds)
    else:
        compare(given)


def compare(given: argparse.Namespace) -> None:
    found = {}
    for place, peers in PEERS.items():
        with network.two_hosts() as (first, second), contextlib.ExitStack() as stack:
            hosts = first, (second if place == "TCP" else first)
            pairs = {name: Pair(stack, name, library, hosts, given.program) for name, library in (OURS | peers).items()}
            if given.baseline:
                pairs["baseline"] = Pair(stack, "baseline", libraries.RING, hosts, given.baseline)
            pushers = dict(pairs)
            if place == "one host":  # where NIXL's pair reads
                pushers["NIXL"] = Pair(stack, "NIXL's write", libraries.NIXL_ONE_HOST_WRITE, hosts, given.program)
            for case in (CASES[name] for name in given.cases or HOST_CASES):
                found[place, case.title] = measure(pairs, pushers, case, given.rounds)
                for name, costs in found[place, case.title].items():
                    short = f"{1e3 * costs.latency:8.2f} ms {1e3 * costs.push:8.2f} ms from last chunk"
                    long = f"{1 / costs.rate:7.3f} GB/s {costs.cpu:8.3f} CPU s/GB"
                    print(f"{place:8} {case.title:40} {name:8} {short} {long}", flush=True)
    print_ratios(found)
    if given.chart:
        given.chart.write_text(draw_ratios(found), encoding="utf-8")


if __name__ == "__main__":
    command.run(main)
