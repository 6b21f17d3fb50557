"""The manual gives the time-outs that the plug-ins have."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from kvferry import limits

PAGE = (Path(__file__).parents[2] / "docs" / "timeouts.md").read_text()


@pytest.mark.parametrize(
    ("row", "seconds"),
    [
        ("at a prefill server that knows no", limits.SGLANG_ALONE_SECONDS),
        ("the same, if decode makes no step", limits.VLLM_SHORT_LEASE_SECONDS),
        ("at prefill, while decode does not have it |", limits.VLLM_LEASE_SECONDS),
        ("at prefill, while decode does not have it and", limits.VLLM_SHORT_LEASE_SECONDS),
        ("at decode, while prefill has it", limits.VLLM_DECODE_SECONDS),
        ("at decode, while prefill does not have it", limits.VLLM_UNKNOWN_SECONDS),
        ("at decode, after prefill has answered, while one", limits.VLLM_SILENCE_SECONDS),
        ("at decode, after prefill has answered, while its", limits.VLLM_DECODE_SECONDS),
        ("while two full caches", limits.VLLM_DEADLOCK_SECONDS),
        ("the same, while prefill [restores", limits.VLLM_GRANT_SECONDS),
    ],
)
def test_the_page_has_the_time_outs(row, seconds):
    [line] = [line for line in PAGE.splitlines() if line.startswith(f"| {row}")]
    assert [float(number) for number in re.findall(r"(\d+) s\b", line)] == [seconds]
