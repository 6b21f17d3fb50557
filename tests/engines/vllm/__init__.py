"""Tests with real vLLM engines."""

from pathlib import Path

from ..environment import Needs

# No CPU build of the newest vLLM can be installed here. The test `newest` runs its scheduler from the unpacked Python files.
NEWEST = "vllm==0.35.0"
NEEDS = Needs(
    "vllm", Path(__file__).parent / "lock.txt", disk_gb=15, cost="about 7 minutes, 3.5 GB of downloads", sources=(NEWEST,)
)  # fmt: skip
