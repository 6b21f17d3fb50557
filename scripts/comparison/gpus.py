"""Implements `peers --device cuda`. The libraries run one after another, so that only two pools take a GPU's memory at a time."""

from __future__ import annotations

import contextlib
import itertools
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median

from . import libraries
from .libraries import Library
from .network import LOOPBACK, Failure, WrongBytes
from .pair import PAUSE_SECONDS, WARM_UPS, Pair, new_seed
from .shapes import Case, Shape
from .tables import print_table, rounded

# With the other cases' pieces of 256 bytes, NIXL and Mooncake would take minutes for a long prompt.
CASES = "vllm", "llama-8b", "sglang", "deepseek"
TOKENS = 128, 1024, 8192, 32768

# A busy SGLang server keeps about this many pages of a request adjacent.
RUN_PAGES = 4

# A row repeats its request for at least this long, because a short one is noisy.
ROW_SECONDS = 0.25


@dataclass(frozen=True)
class Table:
    title: str
    ours: Mapping[str, Library]
    peers: Mapping[str, Library]


TABLES = (
    Table(
        "On one host",
        {"KVFerry": libraries.RING, "KVFerry by ring": libraries.GPU_RING, "KVFerry by peer": libraries.GPU_PEER},
        {
            "NIXL reads": libraries.GPU_NIXL_READ,
            "NIXL writes": libraries.GPU_NIXL_WRITE,
            "NIXL writes by SGL": libraries.GPU_NIXL_BATCH,
            "Mooncake": libraries.GPU_MOONCAKE,
        },
    ),
    Table(
        "Over TCP",
        {"KVFerry by TCP": libraries.GPU_TCP},
        {
            "NIXL reads by TCP": libraries.GPU_NIXL_TCP_READ,
            "NIXL writes by TCP": libraries.GPU_NIXL_TCP_WRITE,
            "Mooncake by TCP": libraries.MOONCAKE,
        },
    ),
)


@dataclass(frozen=True)
class Row:
    title: str
    order: str
    tokens: int
    shape: Shape

    @property
    def bytes(self) -> int:
        return self.tokens * self.shape.token_bytes


def rows_of(cases: Sequence[Case], lengths: Sequence[int]) -> list[Row]:
    """A library gets each run of pages as one piece, and pages in order are one run. The pool has room for two of the largest request."""
    pool_bytes = 2 * max(lengths) * max(case.shape.token_bytes for case in cases)
    rows = []
    for case in cases:
        shape = replace(case.shape, pool_bytes=pool_bytes)
        if odd := [tokens for tokens in lengths if tokens % shape.run_tokens]:
            raise Failure(f"--tokens: got {odd[0]}, want a multiple of {shape.run_tokens} for the case {case.title!r}")
        rows += [Row(case.title, "shuffled", tokens, shape) for tokens in lengths]
        in_runs = replace(shape, run_pages=RUN_PAGES)
        rows += [Row(case.title, f"runs of {RUN_PAGES}", tokens, in_runs) for tokens in lengths if tokens % in_runs.run_tokens == 0]
        rows += [Row(case.title, "in order", tokens, replace(shape, run_pages=tokens // shape.page_tokens)) for tokens in lengths]
    return rows


def cells(table: Table, seconds: Mapping[str, float]) -> dict[str, str]:
    """seconds: of one row, by the libraries that have run it."""
    found = {name: rounded(1e3 * seconds[name]) if name in seconds else "-" for name in (*table.ours, *table.peers)}
    fastest = min((seconds[name] for name in table.peers if name in seconds), default=None)
    ratios = {name: f"{found[name]} ({rounded(fastest / seconds[name])})" for name in table.ours if fastest and name in seconds}
    return found | ratios


def measure(name: str, library: Library, rows: Sequence[Row], program: str, rounds: int) -> Iterator[tuple[Row, float]]:
    """Yields each row with the median of its seconds, after every byte of one request has been compared."""
    with contextlib.ExitStack() as stack:
        environment = libraries.without_settings(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        pair = Pair(stack, name, library, (LOOPBACK, LOOPBACK), program, "cuda", rows[0].shape.pool_bytes, environment)
        stack.enter_context(pair.turn())
        for shape, alike in itertools.groupby(rows, lambda row: row.shape):
            pair.use(shape)
            pair.way()  # a pair that is not ready fails here, with its cause
            for _ in range(WARM_UPS):
                pair.transfer(new_seed(), shape.run_tokens)
                time.sleep(PAUSE_SECONDS)
            for row in alike:
                pair.checked_transfer(new_seed(), row.tokens)
                runs: list[float] = []
                while len(runs) < rounds or sum(runs) < ROW_SECONDS:
                    runs.append(pair.transfer(new_seed(), row.tokens).seconds)
                seconds = median(runs)
                figures = f"{1e3 * seconds:9.2f} ms {row.bytes / seconds / 1e9:8.3f} GB/s"
                print(f"{name:18} {row.title:30} {row.order:9} {row.tokens:6} tokens {figures} {pair.way()}", flush=True)
                yield row, seconds


def describe_gpus() -> str:
    try:
        import torch
    except ImportError as error:
        raise Failure(f"--device cuda: got a Python without torch ({error}), want that of an engine") from None
    if not torch.cuda.is_available():
        raise Failure(f"--device cuda: got torch {torch.__version__}, which sees no GPU, want at least one")
    places = "prefill has GPU 0, and decode GPU 1" if torch.cuda.device_count() > 1 else "prefill and decode take turns on one GPU"
    return f"{torch.cuda.get_device_name(0)}, torch {torch.__version__}: {places}."


def compare(cases: Sequence[Case], lengths: Sequence[int], program: str, rounds: int) -> None:
    """Raises Failure after the tables, if a library has moved wrong bytes or none has run."""
    rows = rows_of(cases, lengths)
    print(describe_gpus(), f"Each has a pool of {rows[0].shape.pool_bytes >> 20} MiB.", flush=True)
    found: dict[Row, dict[str, float]] = {row: {} for row in rows}
    failures: dict[str, str] = {}
    wrong = []
    for name, library in (entry for table in TABLES for entry in (*table.ours.items(), *table.peers.items())):
        try:
            for row, seconds in measure(name, library, rows, program, rounds):
                found[row][name] = seconds
        except (Failure, OSError) as error:
            failures[name] = str(error).removeprefix(f"{name}: ")
            wrong += [name] if isinstance(error, WrongBytes) else []
            print(f"{name:18} cannot go on: {failures[name]}", flush=True)
    print("\nIn brackets: how many times as fast KVFerry is as the fastest other library of the row. Below 1, it loses.")
    for table in TABLES:
        lines = {(row.title, row.order, str(row.tokens), str(row.bytes >> 20)): cells(table, found[row]) for row in rows}
        print_table(f"{table.title}, in milliseconds:", ("cache and piece", "pages", "tokens", "MiB"), lines)
    print("", *(f"{name} lacks rows: {why}" for name, why in failures.items()), sep="\n", flush=True)
    if wrong:
        raise Failure(f"wrong bytes from {', '.join(wrong)}")
    if not any(found.values()):
        raise Failure("no library has run")
