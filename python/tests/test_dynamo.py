"""What KVFerry does for Dynamo, as far as that needs no engine. `scripts/engines ENGINE dynamo` runs Dynamo itself."""

from __future__ import annotations

import subprocess
import sys

from kvferry.dynamo import sglang as launcher


def test_the_launcher_names_what_is_not_installed():
    done = subprocess.run([sys.executable, "-m", "kvferry.dynamo.sglang", "--help"], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "got no module dynamo" in done.stderr and "Traceback" not in done.stderr


def test_workers_of_one_host_get_different_ports():
    (first, held), (second, also) = launcher._claim_port(), launcher._claim_port()
    with held, also:
        assert first != second
