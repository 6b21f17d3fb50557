"""Tests with real SGLang servers."""

import dataclasses

from serve import sglang

# 0.5.21 is the version that Dynamo pins.
VERSIONS = {"1.0.2": (), "1.0.1": ("sglang==1.0.1",), "0.5.23": ("sglang==0.5.23",), "0.5.21": ("sglang==0.5.21",)}
NEEDS = dataclasses.replace(sglang.NEEDS["cpu"], releases={"cpu": VERSIONS, "simulated": VERSIONS})
