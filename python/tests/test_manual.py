"""The manual gives the time-outs that the plug-ins have."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from kvferry import limits

PAGE = (Path(__file__).parents[2] / "docs" / "failures.md").read_text()


@pytest.mark.parametrize(
    ("row", "column", "seconds"),
    [
        ("for a pair to form", 2, [6, limits.SGLANG_ALONE_SECONDS]),
        ("at prefill, for decode's pages", 3, [limits.VLLM_LEASE_SECONDS, limits.VLLM_SHORT_LEASE_SECONDS]),
        ("at decode, for prefill to compute it", 3, [limits.VLLM_DECODE_SECONDS, limits.VLLM_UNKNOWN_SECONDS]),
        ("at decode, if prefill has already answered", 3, [limits.VLLM_TRANSFER_SECONDS]),
        ("while two full caches", 3, [limits.VLLM_DEADLOCK_SECONDS]),
    ],
)
def test_the_page_has_the_time_outs(row, column, seconds):
    [line] = [line for line in PAGE.splitlines() if line.startswith(f"| {row}")]
    assert [float(number) for number in re.findall(r"(\d+) s\b", line.split("|")[column])] == seconds
