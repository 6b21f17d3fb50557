"""vLLM servers in a Python that imitates FIPS mode."""

from __future__ import annotations

from pathlib import Path

from . import routers
from .lab import Lab
from .tiny_pairs import check_failed, check_moved, fresh


def served(lab: Lab) -> str:
    """Two servers without BLAKE2 move caches. A decode server that has BLAKE2 is refused, and the reason names FIPS mode."""
    in_fips_mode = {"PYTHONPATH": f"{Path(__file__).with_name('fips_site')}:{lab.environment()['PYTHONPATH']}"}
    prefill, decode = (lab.tiny_role("llama", environment=in_fips_mode, core=core) for core in (0, 1))
    check_moved(lab.tiny("llama"), lab.pair(prefill, decode), asked := fresh())
    mixed = lab.pair(prefill, lab.tiny_role("llama", core=1))
    answer = routers.nixl(mixed, [30] * 40)
    for part in "hash function differs", "as in FIPS mode":
        check_failed(answer, mixed.decode, 0, part)
    return f"{len(asked)} caches arrive; a mixed pair is refused for its hash function"
