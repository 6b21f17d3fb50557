"""Two engines on one GPU, with the default settings. `checks.outboxes` runs these tests."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
import torch
from simulated_gpu import runtime

from kvferry import limits

from .nodes import DEVICES, Nodes, pairs, sent, started
from .support import until, use
from .test_host_outbox import READ, takes_the_outbox
from .test_outboxes import repeat
from .test_paths import become
from .test_rooms import RING, Request

GPU = DEVICES["prefill"]


@pytest.fixture
def own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    with started(tmp_path, KVFERRY_HTTP="127.0.0.1:0") as found:
        monkeypatch.setitem(DEVICES, "decode", GPU)
        yield found


def reads_the_host(nodes: Nodes, request: Request) -> None:
    until(lambda: takes_the_outbox(request))
    until(lambda: all(READ in pairs(nodes, role) for role in DEVICES))
    assert set(+sent(nodes)) == {"ring"}


@pytest.mark.parametrize("faults", ["", "cudaHostRegister=801"])
@pytest.mark.parametrize("links", ["none", "peer"])
def test_they_take_peer_and_allocate_only_for_a_write(own: Nodes, links: str, faults: str) -> None:
    use(links)
    runtime.change(faults=faults)
    request = Request(own, RING)
    until(lambda: all(" peer " in pairs(own, role) for role in DEVICES))
    assert "cuMemCreate" not in runtime.calls()
    repeat(request, lambda: sent(own)["peer"])
    assert runtime.contexts() == {GPU}


@pytest.mark.parametrize("fault", ["cuMemCreate=801", "cuMemImportFromShareableHandle=101"])
def test_after_a_refusal_they_read_the_host(own: Nodes, fault: str) -> None:
    runtime.change(faults=fault)
    reads_the_host(own, Request(own, RING))
    assert fault.partition("=")[0] in pairs(own)


def test_on_a_full_gpu_they_read_the_host(own: Nodes) -> None:
    rest = torch.empty(torch.cuda.mem_get_info(GPU)[0] - limits.OUTBOX_SPARE_BYTES, dtype=torch.uint8, device=GPU)  # noqa: F841
    reads_the_host(own, Request(own, RING))
    assert "free memory of the GPU" in pairs(own)


@pytest.mark.parametrize("why", ["AMD", "MIG", "NCCL_P2P_DISABLE=1", "KVFERRY_PATHS=ring,fabric"])
def test_some_engines_make_no_offer(own: Nodes, why: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    become("AMD" if why == "AMD" else "NVIDIA", tmp_path, monkeypatch)
    runtime.change(mig=str(GPU) if why == "MIG" else "")
    os.environ.update([why.split("=")] if "=" in why else [])
    reads_the_host(own, Request(own, RING))
    assert not {"cuMemCreate", "cudaIpcGetMemHandle"} & set(runtime.calls())
