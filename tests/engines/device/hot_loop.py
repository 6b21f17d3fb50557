"""Reads the loops of the kernel that sums in an H100's machine code. compiled.py runs this."""

from __future__ import annotations

import re
import subprocess
import tempfile
from pathlib import Path

import torch
import triton

from kvferry import limits
from kvferry.device import kernel, sum_kernel, tables

DISASSEMBLER = Path(triton.__file__).parent / "backends/nvidia/bin/nvdisasm"
WARP_THREADS = 32
# For rows of 16-byte words, a pass of the outer loop reads a block's lines, in this many passes of the inner one.
INNER_PASSES = 4


def check() -> float:
    """Raises if the innermost loop has a barrier, which nothing hides: a multiprocessor holds one block. Returns instructions a byte."""
    for views in True, False:
        inner, outer, *_ = _wide_loops(_listing(views))
        barriers = [instruction for instruction in inner if instruction.startswith("BAR")]
        assert not barriers, f"Triton {triton.__version__}: barriers in the sum's innermost loop: got {len(barriers)}, want none"
    executed = len(outer) + (INNER_PASSES - 1) * len(inner)
    return executed * WARP_THREADS * kernel.WARPS / (limits.SUM_BLOCK_LINES * tables.LINE)


def _listing(views: bool) -> str:
    made = sum_kernel.sum_orders.warmup(torch.int64, torch.int64, views, grid=(1,), num_warps=kernel.WARPS)
    with tempfile.NamedTemporaryFile() as cubin:
        Path(cubin.name).write_bytes(made.asm["cubin"])
        return subprocess.check_output([DISASSEMBLER, "-c", cubin.name], text=True)


def _wide_loops(listing: str) -> list[list[str]]:
    """Returns the instructions of each loop that loads 16 bytes at once, the shortest first. A loop ends with a branch back."""
    code: list[str] = []
    labels, loops = {}, []
    for label, instruction in re.findall(r"^(\.L_\w+):|^\s+/\*[0-9a-f]+\*/\s+(?:@!?\w+\s+)?(.*?)\s*;", listing, re.MULTILINE):
        if label:
            labels[label] = len(code)
            continue
        code.append(instruction)
        branch = re.match(r"BRA.*`\((\S+)\)", instruction)
        if branch and branch[1] in labels:
            loops.append(code[labels[branch[1]] :])
    return sorted((loop for loop in loops if any(re.match(r"LDG\S*\.128", instruction) for instruction in loop)), key=len)
