"""Tests with real vLLM engines."""

from pathlib import Path

from ..environment import Needs

# The newest vLLM has no build for a CPU that installs here. Its scheduler runs from its Python files.
NEWEST = "vllm==0.35.0"
NEEDS = Needs(
    "vllm", Path(__file__).parent / "lock.txt", disk_gb=15, cost="about 7 minutes, 3.5 GB of downloads", sources=(NEWEST,)
)  # fmt: skip
