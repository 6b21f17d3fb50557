"""Tests with real SGLang servers."""

from pathlib import Path

from ..environment import Needs

NEEDS = Needs("sglang", Path(__file__).parent / "lock.txt", disk_gb=15, cost="about 7 minutes, 3.4 GB of downloads")
