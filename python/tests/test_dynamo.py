"""What KVFerry does for Dynamo, as far as that needs no engine. `scripts/engines ENGINE dynamo` runs Dynamo itself."""

from __future__ import annotations

import subprocess
import sys
from types import SimpleNamespace

import pytest

from kvferry.dynamo import sglang as launcher
from kvferry.unsupported import UnsupportedError
from kvferry.vllm import versions
from kvferry.vllm.cache.groups import Group


def test_the_launcher_names_what_is_not_installed():
    done = subprocess.run([sys.executable, "-m", "kvferry.dynamo.sglang", "--help"], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "got no module dynamo" in done.stderr and "Traceback" not in done.stderr


def test_workers_of_one_host_get_different_ports():
    (first, held), (second, also) = launcher._claim_port(), launcher._claim_port()
    with held, also:
        assert first != second


@pytest.mark.parametrize(
    ("zeroing", "replayed", "refusal"), [(False, False, ""), (True, False, "state or mixed precision"), (False, True, "windows")]
)
def test_the_vllm_of_dynamo_refuses_caches_that_need_a_later_hook(monkeypatch, zeroing, replayed, refusal):
    base = SimpleNamespace()
    monkeypatch.setitem(sys.modules, "vllm", SimpleNamespace(__version__="0.31.0"))
    monkeypatch.setattr(versions.features, "verdict", lambda: SimpleNamespace(load=lambda name: base))
    cache, groups = SimpleNamespace(needs_kv_cache_zeroing=zeroing), [Group(16), Group(16, replayed=replayed)]
    if refusal:
        with pytest.raises(UnsupportedError, match=rf"got 0\.31\.0, want 0\.32 or later for .*{refusal}"):
            versions.check_loads(cache, groups)
        base.get_loaded_kv_cache_group_ids = None
    versions.check_loads(cache, groups)
