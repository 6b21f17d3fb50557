"""Tests that start real serving engines on a CPU and move their KV cache through KVFerry."""

import sys
from pathlib import Path

# For the package serve, which installs the engines. It is done here because servers import modules of this package too.
sys.path.append(str(Path(__file__).resolve().parents[2] / "scripts"))

# For the comparisons, in both engines.
MOONCAKE = "mooncake-transfer-engine-non-cuda==0.3.15"
