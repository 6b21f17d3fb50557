"""Pairs this source with a release's plug-in and node: python -m engines.vllm.deployed.released SITE [ID...]

SITE is the folder in which the release is installed. One process plays both servers, so it imports that package under another name.
"""

from __future__ import annotations

from . import pretend  # noqa: F401 - it must come before vLLM  # isort: skip

import importlib.util
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from unittest import mock

import torch

from . import architectures, cases, contexts, flags, presets
from .__main__ import fitting, move, started
from .case import Case

RELEASED = "kvferry_released"
# The deployments whose descriptions depend on kernels' pages, on turns, or on the connector's name.
IDS = (
    "dcp-on-both-sides", "dcp-with-state", "dcp-with-indexer", "indexer-with-stages", "kimi-k3-as-nixl-with-blocks",
    "kimi-k3.1-as-advised", "kimi-k3.1-with-equal-tp", "glm-5.3-flash", "step-5-as-nixl", "large-4/gb300_pd_dep_tp",
)  # fmt: skip


def _import(site: Path) -> None:
    spec = importlib.util.spec_from_file_location(RELEASED, site / "kvferry" / "__init__.py")
    assert spec and spec.loader
    sys.modules[RELEASED] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(sys.modules[RELEASED])


def _pair(case: Case, role: str) -> None:
    """Moves a case's caches while the server of one role runs the release."""
    with mock.patch.dict(flags.PACKAGES, {role: RELEASED}), fitting(case.lengths), started(case) as servers:
        got = [type(one.ranks[0].connector).__module__.partition(".")[0] for one in servers]
        assert sorted(got) == ["kvferry", RELEASED], f"the packages of the connectors: got {got}, want one of each"
        move(*servers, case.lengths)


def main(site: str, names: Sequence[str]) -> None:
    torch.set_num_threads(1)
    _import(Path(site))
    known = {case.id: case for table in (cases, contexts, architectures, presets) for case in table.CASES}
    for name in names or IDS:
        for role in flags.PACKAGES:
            print(time.strftime("%T"), name, "with the release as", role, file=sys.stderr, flush=True)
            _pair(known[name], role)
    print(f"{len(names or IDS)} deployments move their caches to the release and from it")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
