"""A worker attaches only if its layout describes all that vLLM lists for transfer."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from kvferry.unsupported import UnsupportedError
from kvferry.vllm.cache import coverage

ROWS = SimpleNamespace(unpadded_page_size_bytes=64, page_size_bytes=128)
STATE = SimpleNamespace(shapes=((2, 3), (4,)), dtypes=(np.dtype("f2"), np.dtype("f4")))
LAYERS = {"shares": SimpleNamespace(kv_sharing_target_layer_name="rows")}
WANTED = {"rows": 64, "state": 28, "local": None}


def config(*groups: Any) -> Any:
    """Returns a KVCacheConfig with one more group, which vLLM does not transfer."""
    return SimpleNamespace(transfer_groups=groups, kv_cache_groups=[*groups, SimpleNamespace(layer_names=["local"])])


def test_the_groups_of_each_version_are_read() -> None:
    specs = {"rows": ROWS, "state": STATE}
    assert coverage.listed(config(SimpleNamespace(layer_names=list(specs), kv_cache_specs=specs))) == WANTED
    wrapping = SimpleNamespace(layer_names=["rows"], kv_cache_spec=SimpleNamespace(kv_cache_specs={"rows": ROWS}))
    assert coverage.listed(config(wrapping, SimpleNamespace(layer_names=["state"], kv_cache_spec=STATE))) == WANTED
    with pytest.raises(UnsupportedError, match=r"object \(new\)"):
        coverage.listed(config(SimpleNamespace(layer_names=["new"], kv_cache_spec=object())))


@pytest.mark.parametrize(
    ("described", "more", "refusal"),
    [
        ({"rows": 64}, [], "cache of state: got 0 bytes .* want all 28"),
        ({"rows": 60, "state": 28}, [], "cache of rows: got 60 bytes .* want all 64"),
        ({"rows": 64, "state": 28}, ["scales"], "the buffer scales"),
    ],
)
def test_what_is_not_described_is_refused_by_name(described: dict[str, int], more: list[str], refusal: str) -> None:
    tensors = [*WANTED, "shares"]
    coverage.check({"rows": 64, "state": 28}, WANTED, tensors, LAYERS)
    with pytest.raises(UnsupportedError, match=refusal):
        coverage.check(described, WANTED, tensors + more, LAYERS)
