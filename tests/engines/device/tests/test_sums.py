"""The kernel that sums, in Triton's interpreter. ../compiled_sums.py checks its code for real GPUs."""

from __future__ import annotations

import importlib.util
import sys
from pathlib import Path

import pytest
import torch
from simulated_gpu import kernels, runtime

from kvferry import limits
from kvferry.device import gpu, kernel
from kvferry.device.ring import Means

from ...sums import CASES, Bench

SMALL = "short rows"


def bench(case: str = SMALL) -> Bench:
    return Bench(CASES[case], lambda array: torch.from_numpy(array).to("cuda:1"))


@pytest.mark.parametrize("case", CASES)
def test_sums_follow_the_formula(case: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if CASES[case].pieces == limits.SUM_PIECES:
        monkeypatch.setattr(limits, "KERNEL_BLOCKS", (1,))  # the interpreter takes each block through each piece in turn
    made = bench(case)
    assert made.ring.means() == Means("Triton", True, True, True, "", "", "", "")
    made.check(made.order())
    assert runtime.contexts() == {1}


def test_the_tables_hold_the_largest_orders_and_more_orders_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    made = bench("the largest table")
    monkeypatch.setattr(kernel.Launcher, "__call__", lambda *given: None)
    answers = made.run(*[made.order()] * (limits.SUMS + 1))
    nothing = bytes(16 * limits.SUM_PIECES)  # a kernel that has not run has read no bytes
    assert [[summed.results for summed in done.sums] for done in answers] == [[nothing] * limits.SUMS, [nothing]]


def test_a_batch_has_one_answer_in_which_only_a_wrong_sum_fails() -> None:
    made = bench()
    made.check(made.order(), made.order())  # these leave results in the tables
    first, wrong, last = made.order(), made.order(), made.order()
    wrong.units = b"\xff" * len(wrong.units)
    (done,) = made.run(scatter := made.scatter(bytes(range(32))), first, wrong, last)
    assert (list(done.orders), done.error) == ([scatter.id], "")
    assert [summed.results for summed in done.sums] == [made.want(first), b"", made.want(last)], "rows are wrong"
    assert ["want them within" in summed.error for summed in done.sums] == [False, True, False]


@pytest.mark.parametrize("count", [1, limits.SUMS])
def test_sums_add_one_kernel_and_two_transfers_to_a_batch_and_nothing_else(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    made, calls, function = bench(), [], gpu._function

    def calls_of(*orders: object) -> list[tuple[str, bool]]:
        made.give(*orders)
        made.answers.get(timeout=30)
        found, calls[:] = calls[2:], []  # without the wait that follows the holder in `give`
        return found

    before = torch.cuda.memory_stats(1)["allocation.all.allocated"], runtime.totals(1)[2]
    monkeypatch.setattr(gpu, "_function", lambda name, keeps_gil: calls.append((name, keeps_gil)) or function(name, keeps_gil))
    monkeypatch.setattr(kernels, "launch", lambda *arguments: calls.append(("Triton or torch", False)))
    *copying, record, wait = calls_of(made.scatter(bytes(16)))
    summing = [("MemcpyAsync", True), ("GraphLaunch", True), ("MemcpyAsync", True)]
    assert calls_of(made.scatter(bytes(16)), *(made.order() for _ in range(count))) == [*copying, *summing, record, wait]
    assert wait == ("EventSynchronize", False) and all(keeps_gil for _, keeps_gil in [*copying, record])
    assert (torch.cuda.memory_stats(1)["allocation.all.allocated"], runtime.totals(1)[2]) == before


def test_a_broken_gpu_fails_the_sums() -> None:
    made = bench()
    runtime.break_device(runtime.LAUNCH_FAILURE)
    made.ring.put(made.order(), lambda message: made.answers.put(message.done), is_sum=True)
    (summed,) = made.answers.get(timeout=30).sums
    assert "launch failure" in summed.error and not summed.results


def test_without_triton_the_engine_says_why_it_cannot_sum(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    for name in "kernel", "sum_kernel":
        monkeypatch.setitem(sys.modules, f"kvferry.device.{name}", None)
    means = bench().ring.means()
    assert (means.mover, means.graph, means.sums) == ("torch", False, False) and "ModuleNotFoundError" in means.uncompiled
    assert "Triton cannot sum the cache: ModuleNotFoundError" in means.unsummed and means.unsummed in caplog.text
    assert {record.levelname for record in caplog.records} == {"WARNING"}


# Each is a text of sum_kernel.py, and what takes its place.
FAULTS = {
    "no launch": ("self._launcher(sum(order.lines for order in orders) // LINES.value)", "pass"),
    "no download": ("sum(self._sizes), self", "0, self"),
    "no count": ("read += tl.where(mask, WIDTH, 0)", "pass"),
    "one round": ("range(begin, lines, tl.num_programs(0) * LINES)", "range(begin, begin + 1)"),
    "the steps of one block": ("lines, tl.num_programs(0) * LINES)", "lines, LINES)"),
    "the steps of four blocks at most": ("lines, tl.num_programs(0) * LINES)", "lines, tl.minimum(tl.num_programs(0), 4) * LINES)"),
    "blocks overwrite each other": ('tl.atomic_add(result, tl.sum(total).to(tl.int64), sem="relaxed")', "tl.store(result, tl.sum(total))"),
    "one order": ("for _ in range(orders)", "for _ in range(tl.minimum(orders, 1))"),
    "the first units": ("units + 2 * tl.load(piece + 8)", "units"),
    "signed first rows": ("first_row.to(tl.uint64)", "first_row.to(tl.int32).to(tl.int64).to(tl.uint64)"),
    "the first line again": (" + skipped.to(tl.int64)", ""),
    "no heads": (" + head.to(tl.int64) * stride1", ""),
    "products of 32 bits": ("+ word).to(tl.uint64), 2", "+ word).to(tl.uint64) & 0xFFFFFFFF, 2"),
    "even factors": ("x >> 31 | 1", "x >> 31"),
    "bytes in no order": (" << (byte % 4 * 8).to(tl.uint32)", ""),
    "bytes as words of 4": ("lines, 1, VIEWS)", "lines, 4, VIEWS)"),
    "words of 4 as words of 16": ("lines, 4, VIEWS)", "lines, 16, VIEWS)"),
    "a quarter of each word of 16": ("4 if WIDTH == 16 else 1", "1"),
    **{f"no views in words of {width}": (f"lines, {width}, VIEWS)", f"lines, {width}, False)") for width in (16, 4, 1)},
}  # fmt: skip


@pytest.mark.parametrize("fault", FAULTS)
def test_the_known_bytes_show_a_fault_of_the_kernel(fault: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (old, new), source = FAULTS[fault], Path(kernel.__file__).with_name("sum_kernel.py").read_text()
    assert source.count(old) == 1
    (path := tmp_path / "faulty.py").write_text(source.replace(old, new))
    spec = importlib.util.spec_from_file_location("kvferry.device.sum_kernel", path)
    monkeypatch.setitem(sys.modules, spec.name, importlib.util.module_from_spec(spec))
    spec.loader.exec_module(sys.modules[spec.name])
    means = bench("tiles" if "views" in fault else SMALL).ring.means()
    assert not means.sums and "known rows of" in means.unsummed and means.mover == "Triton", means
