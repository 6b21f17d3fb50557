"""Limits each TCP connection, as a cloud does, and times 40 MiB for each rank of a host of eight, in about a minute.

KVFerry runs eight ranks, because they share their node's connections. NIXL and Mooncake run one rank, because each of
their ranks has connections of its own, so that eight take as long as one.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from statistics import median

from . import command, libraries, network
from .libraries import Library
from .pair import Pair, new_seed
from .shapes import Shape

RANKS = 8
TOKENS = 64

# For each connection. That is low enough for two cores to fill 32 of them.
MBIT = 100

# A connection that has sent less carries only messages.
DATA_BYTES_LEAST = 1 << 20

# A library may open a connection during a round. That one is not limited, so the round does not count.
SPARE_ROUNDS = 8

# By name: the library, and the ranks that it runs.
ENTRANTS = {
    "Mooncake": (libraries.MOONCAKE.having(MC_TCP_LANES_PER_PEER="4"), 1),  # its default
    "NIXL": (libraries.NIXL_TCP, 1),
    "KVFerry, mapped": (libraries.MAPPED, RANKS),
    "KVFerry, by its ring": (libraries.RING, RANKS),
    "KVFerry, mapped, `tcp-connections` 4": (libraries.MAPPED.having(KVFERRY_TCP_CONNECTIONS="4"), RANKS),
}


@dataclass(frozen=True)
class Result:
    connections: int  # of the whole host, with data
    seconds: float


def measure(name: str, library: Library, ranks: int, program: str, rounds: int) -> Result:
    shape = Shape(layers=80, parts=1, page_tokens=8, row_bytes=8192, ranks=ranks)
    results: list[Result] = []
    with network.two_hosts() as hosts, contextlib.ExitStack() as stack:
        prefill, pair = hosts[0], Pair(stack, name, library, hosts, program)
        with pair.turn():
            pair.use(shape)
            pair.checked_transfer(new_seed(), TOKENS)  # opens the connections
            for _ in range(rounds + SPARE_ROUNDS):
                prefill.limit_each_connection(MBIT)
                seconds = pair.checked_transfer(new_seed(), TOKENS).seconds
                sent = prefill.limited_bytes()
                if sum(sent) >= TOKENS * shape.token_bytes:
                    results.append(Result(sum(count >= DATA_BYTES_LEAST for count in sent) * RANKS // ranks, seconds))
                if len(results) == rounds:
                    return Result(max(r.connections for r in results), median(r.seconds for r in results))
    raise network.Failure(f"{name}: rounds in which all bytes took limited connections: got {len(results)}, want {rounds}")


def main() -> None:
    given, results = command.parse(command.parser("flows", __doc__)), {}
    print("| library | connections of the host | seconds | of Mooncake's |\n|---|---|---|---|")
    for name, (library, ranks) in ENTRANTS.items():
        results[name] = result = measure(name, library, ranks, given.program, given.rounds)
        print(f"| {name} | {result.connections} | {result.seconds:.2f} | {result.seconds / results['Mooncake'].seconds:.2f} |", flush=True)


if __name__ == "__main__":
    command.run(main)
