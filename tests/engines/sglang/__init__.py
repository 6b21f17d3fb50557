"""Tests with real SGLang servers."""

from pathlib import Path

from ..environment import Needs

# 0.5.21 is the version that Dynamo pins.
VERSIONS = {"1.0.1": (), "0.5.23": ("sglang==0.5.23",), "0.5.21": ("sglang==0.5.21",)}
NEEDS = Needs(
    "sglang",
    Path(__file__).parent / "lock.txt",
    disk_gb=10,
    cost="1 to 5 minutes, 3.4 GB of downloads",
    releases={"cpu": VERSIONS, "simulated": VERSIONS},
)
