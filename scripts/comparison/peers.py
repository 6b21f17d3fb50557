"""Times KVFerry, NIXL and Mooncake from Python on the same shuffled pages, in about five minutes.

Each library has a prefill and a decode process, and the libraries take turns. The last table has their ratios.
Use an idle machine.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from . import chart, command, libraries, network
from .pair import Pair, Timing, new_seed
from .shapes import Shape

# The short requests of each round, which has one long request.
SHORTS = 7


@dataclass(frozen=True)
class Case:
    title: str
    shape: Shape
    short: int  # tokens of a request
    long: int


# The requests of 256-byte pieces are smaller, or NIXL and Mooncake would take minutes.
CASES = {
    "vllm": Case("vLLM, Llama-70B, TP 8: 8 KiB", Shape(80, 1, 16, 512), 128, 8192),
    "sglang": Case("SGLang, pages of 64: 16 KiB", Shape(80, 2, 64, 256), 128, 8192),
    "deepseek": Case("DeepSeek's latents: 72 KiB", Shape(61, 1, 64, 1152), 64, 4096),
    "runs": Case("SGLang, pages of 1 in runs of 64: 16 KiB", Shape(80, 2, 1, 256, run_pages=64), 128, 8192),
    "tokens": Case("SGLang, pages of 1: 256 B", Shape(80, 2, 1, 256), 32, 384),
    "unlike-tp": Case("SGLang, TP 8 to 4: 256 B", Shape(80, 2, 16, 256, ranks=2), 16, 192),
}

OURS = {"mapped": libraries.MAPPED, "ring": libraries.RING}
PEERS = {
    "one host": {"NIXL": libraries.NIXL_ONE_HOST, "Mooncake": libraries.MOONCAKE},
    "TCP": {"NIXL": libraries.NIXL_TCP, "Mooncake": libraries.MOONCAKE},
}


@dataclass(frozen=True)
class Costs:
    """The medians of one library in one case. Lower is better for each."""

    latency: float  # seconds of a short request
    rate: float  # seconds for each GB of a long request
    cpu: float  # CPU seconds for each GB of a long request


def measure(pairs: dict[str, Pair], case: Case, rounds: int) -> dict[str, Costs]:
    shorts: dict[str, list[Timing]] = {name: [] for name in pairs}
    longs: dict[str, list[Timing]] = {name: [] for name in pairs}
    first = new_seed()
    for pair in pairs.values():
        with pair.turn():
            pair.use(case.shape)
            pair.checked_transfer(first, case.long)
    for number in range(rounds):
        long, *short = (new_seed() for _ in range(1 + SHORTS))
        for name, pair in list(pairs.items())[:: -1 if number % 2 else 1]:
            with pair.turn():
                longs[name].append(pair.transfer(long, case.long))
                shorts[name] += [pair.transfer(seed, case.short) for seed in short]
    gb = case.long * case.shape.token_bytes / 1e9
    return {
        name: Costs(
            median(t.seconds for t in shorts[name]),
            median(t.seconds for t in longs[name]) / gb,
            median(t.cpu_seconds for t in longs[name]) / gb,
        )
        for name in pairs
    }


def rounded(ratio: float) -> str:
    return f"{ratio:.{2 if ratio < 1 else 1 if ratio < 10 else 0}f}"


def print_ratios(found: dict[tuple[str, str], dict[str, Costs]]) -> None:
    columns = [(cost, peer) for cost in ("latency", "rate", "CPU") for peer in PEERS["TCP"]]
    print("\nHow many times better KVFerry is, mapped / by its ring. Below 1, the other library wins.\n")
    print("| place | cache and piece |", " | ".join(f"{cost}: {peer}" for cost, peer in columns), "|")
    print("|---" * (2 + len(columns)) + "|")
    for (place, title), row in found.items():
        ratios = [[getattr(row[peer], cost.lower()) / getattr(row[ours], cost.lower()) for ours in OURS] for cost, peer in columns]
        print(f"| {place} | {title} |", " | ".join(f"{rounded(mapped)} / {rounded(ring)}" for mapped, ring in ratios), "|")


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
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES), help="(default: all)")
    parser.add_argument("--chart", type=Path, help="also draw the ratios into this SVG file")
    given, found = parser.parse_args(), {}
    for place, peers in PEERS.items():
        with network.two_hosts() as (first, second), contextlib.ExitStack() as stack:
            hosts = first, (second if place == "TCP" else first)
            pairs = {name: Pair(stack, name, library, hosts, given.program) for name, library in (OURS | peers).items()}
            for case in (CASES[name] for name in given.cases):
                found[place, case.title] = measure(pairs, case, given.rounds)
                for name, costs in found[place, case.title].items():
                    figures = f"{1e3 * costs.latency:8.2f} ms {1 / costs.rate:7.3f} GB/s {costs.cpu:8.3f} CPU s/GB"
                    print(f"{place:8} {case.title:40} {name:8} {figures}", flush=True)
    print_ratios(found)
    if given.chart:
        given.chart.write_text(draw_ratios(found), encoding="utf-8")


if __name__ == "__main__":
    command.run(main)
