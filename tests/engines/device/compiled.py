"""Compiles the ring's kernels for real GPUs, and compares what NVIDIA's code does with a plain copy and sum. Triton must not interpret.

python -m engines.device.compiled
"""

from __future__ import annotations

import contextlib
import math
import mmap
import random
import re
import struct
from types import SimpleNamespace
from typing import Any

import numpy
import torch
import triton
from triton.backends.compiler import GPUTarget

from kvferry.client.messages import ToEngine
from kvferry.device import kernel

from . import compiled_sums, hot_loop
from .on_ptx import BLOCKS, OUTBOX, OnPtx
from .ptx import Program

H100, MI300X = GPUTarget("cuda", 90, 32), GPUTarget("hip", "gfx942", 64)
# For each GPU, the form of its code, and its instructions that move 16 bytes.
CODE = {H100: ("ptx", ["ld.global.v2.b64", "st.global.v2.b64"]), MI300X: ("amdgcn", ["global_load_dwordx4", "global_store_dwordx4"])}
# Errors to plant in the PTX, by the fault that must follow: a unit's number is taken for signed, and the wide stores are missing.
PLANTED = {"an access leaves its array": (r"cvt\.u64\.u32", "cvt.s64.s32"), "bytes are wrong": (r".*st\.global\.v2\.b64.*", "")}

LAUNCHES = 120
WIDTHS = 1, 4, 6, 12, 16, 132, 256, 656, 1152, 4096  # bytes of a head's row
CACHE_BYTES = 6 << 30  # so that arithmetic of 32 bits goes wrong
SLOT_BYTES, ORDERS = 1 << 19, 3
PIECES = (0, 4), (4, 2)  # of each order: the first unit, and the number of units
UNITS = 6
MAP_NORESERVE = 0x4000


def pretend(target: GPUTarget) -> None:
    """Makes Triton compile for a GPU. It keeps its kernels by device, so each target is another one."""
    number = list(CODE).index(target)
    driver = SimpleNamespace(get_current_device=lambda: number, get_current_stream=lambda device: 0, get_current_target=lambda: target)
    triton.runtime.driver.set_active(driver)


def compile_for(target: GPUTarget) -> str:
    """Returns the code that a launch would run. It comes from Triton's JIT, which specializes it for its arguments."""
    pretend(target)
    made = kernel.copy_orders.warmup(torch.int64, torch.int64, grid=(1,), num_warps=kernel.WARPS)
    form, wide = CODE[target]
    assert all(name in made.asm[form] for name in wide), f"{target}: want the instructions {wide}"
    return str(made.asm[form])


def _cache() -> Any:
    return numpy.frombuffer(mmap.mmap(-1, CACHE_BYTES, mmap.MAP_PRIVATE | MAP_NORESERVE), numpy.uint8)


def first_fault(program: Program) -> str:
    """Runs all launches, and returns the first that goes wrong, or "" if none does."""
    cache = _cache()
    slots = numpy.frombuffer(mmap.mmap(-1, ORDERS * SLOT_BYTES), numpy.uint8).reshape(ORDERS, SLOT_BYTES)
    return next((f"launch {case}: {fault}" for case in range(LAUNCHES) if (fault := _launch(program, case, cache, slots))), "")


def _launch(program: Program, case: int, cache: Any, slots: Any) -> str:
    """Gathers or scatters random pieces of random pages, and returns what went wrong."""
    chance, noise = random.Random(case), numpy.random.default_rng(case)
    scatter, is_view = case % 2, case % 3 == 0
    # Only pages of a byte or two have numbers that need all 32 bits.
    rows, heads, width = (1, 1, 1) if case < 4 else (chance.choice([1, 3, 4]), chance.choice([1, 2, 3]), chance.choice(WIDTHS))
    page_bytes = rows * heads * width
    pages = cache[: len(cache) // page_bytes * page_bytes].reshape(-1, page_bytes)
    numbers = chance.sample(range(min(len(pages), 1 << 32)), ORDERS * UNITS)
    places, region = numpy.arange(page_bytes).reshape(rows, heads, width), [cache.ctypes.data] + [0] * 11
    if is_view:  # its heads lie before its rows
        places = places.reshape(heads, rows, width).transpose(1, 0, 2)
        region[1:] = math.gcd(16, width), 1, width, 1, heads, rows * width, rows, width, 1, page_bytes, page_bytes
    pages[numbers] = noise.integers(0, 256, (len(numbers), page_bytes), numpy.uint8)
    slots[:] = noise.integers(0, 256, slots.shape, numpy.uint8)
    want_pages, want_slots = pages[numbers], slots.copy()

    orders = []
    for order in range(ORDERS):
        pieces, at = b"", 0
        for first, count in PIECES:
            row, head = chance.randrange(rows), chance.randrange(heads)
            axes = rows - row, heads * width, heads - head, width
            pieces += struct.pack("<11q", 0, (row * heads + head) * width, page_bytes, width, *axes, first, count, at)
            moved = places[row:, head:].ravel()
            for page in want_pages[order * UNITS + first :][:count]:
                if scatter:
                    page[moved] = want_slots[order, at : at + len(moved)]
                else:
                    want_slots[order, at : at + len(moved)] = page[moved]
                at += len(moved)
            at += -at % 16
        units = struct.pack(f"<{UNITS}I", *numbers[order * UNITS :][:UNITS])
        fields = {"scatter": bool(scatter), "outbox": OUTBOX, "offset": order * SLOT_BYTES, "bytes": at}
        orders.append(ToEngine(order={**fields, "pieces": pieces, "units": units}).order)

    grid = chance.choice(BLOCKS), kernel.TILE_BYTES.value
    with contextlib.closing(OnPtx(program, grid, [(region, len(cache))], [cache], slots)) as node:
        node.run(*orders)
    is_right = (slots == want_slots).all() and (pages[numbers] == want_pages).all()
    return node.fault or ("" if is_right else "bytes are wrong")


def _check_known(program: Program) -> None:
    """Checks that the code passes the test that an engine gives it at attach, which takes the buffer."""
    ring = mmap.mmap(-1, SLOT_BYTES)
    slots = numpy.frombuffer(ring, numpy.uint8).reshape(1, -1)
    compiled_sums.prove(program, kernel.TILE_BYTES.value, slots, lambda known, node: known.prove_copies(node, ring), views=True)


def main() -> None:
    compile_for(MI300X)
    for views in False, True:
        compiled_sums.compile_for(CODE[MI300X][0], views)
    ptx = compile_for(H100)
    _check_known(program := Program(ptx))
    fault = first_fault(program)
    assert not fault, fault
    for want, (old, new) in PLANTED.items():
        fault = first_fault(Program(re.sub(old, new, ptx)))
        assert want in fault, f"with {new!r} in place of {old}: got {fault or 'no fault'}, want that {want}"
    per_byte = hot_loop.check()
    compiled_sums.check(_cache())
    launches = f"{LAUNCHES} launches copy and {2 * compiled_sums.LAUNCHES} sum rightly"
    planted = len(PLANTED) + len(compiled_sums.PLANTED)
    cost = f"a sum takes {per_byte:.2f} instructions a byte"
    print(f"Triton {triton.__version__} compiles for H100 and MI300X; {launches}; {planted} planted errors are caught; {cost}")


if __name__ == "__main__":
    main()
