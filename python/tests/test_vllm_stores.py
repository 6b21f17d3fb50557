"""The connector's decisions beside a store in MultiConnector, without vLLM."""

from __future__ import annotations

import sys
from types import SimpleNamespace
from typing import Any

import pytest

from kvferry.vllm import stores
from kvferry.vllm.scheduler.frees import Frees
from test_vllm_scheduler import FROM, WEIGHTS, Server

LMCACHE = "LMCacheMPConnector"
LOADING = "WAITING_FOR_REMOTE_KVS"


def multi(*inner: str | dict[str, Any]) -> dict[str, Any]:
    connectors = [{"kv_connector": one} if isinstance(one, str) else one for one in inner]
    return {"kv_connector": "MultiConnector", "kv_connector_extra_config": {"connectors": connectors}}


class LMCacheMPConnector: ...


class Renamed(LMCacheMPConnector): ...


class RenamedAgain(Renamed): ...


class Unrelated: ...


def own(kind: type) -> dict[str, Any]:
    return {"kv_connector": kind.__name__, "kv_connector_module_path": __name__}


def class_of(transfer: Any) -> type:
    """Loads only the connectors of this module. For the others it raises."""
    return getattr(sys.modules[transfer.kv_connector_module_path], transfer.kv_connector)


@pytest.mark.parametrize(
    ("outer", "want"),
    [
        (multi("KVFerryConnector", LMCACHE), LMCACHE),
        (multi(LMCACHE, "KVFerryConnector"), LMCACHE),
        (multi("KVFerryConnector", multi("OffloadingConnector", LMCACHE)), LMCACHE),
        (multi("KVFerryConnector", "LMCacheMPConnectorUpstream"), "LMCacheMPConnectorUpstream"),
        (multi("KVFerryConnector", "LMCacheConnectorV1", "MooncakeStoreConnector"), ""),
        (multi("KVFerryConnector", own(Renamed)), LMCACHE),
        (multi("KVFerryConnector", multi(own(Unrelated), own(RenamedAgain))), LMCACHE),
        (multi("KVFerryConnector", own(Unrelated)), ""),
        ({"kv_connector_extra_config": {}}, ""),
    ],
)
@pytest.mark.parametrize("policy", ["recompute", "fail"])
@pytest.mark.parametrize("receives", [True, False])
def test_decode_warns_if_a_store_overrides_its_policy(outer: dict[str, Any], want: str, policy: str, receives: bool) -> None:
    transfer = SimpleNamespace(**outer, kv_load_failure_policy=policy)
    assert stores.keeping_old_blocks(transfer, class_of) == want
    assert len(stores.warnings(transfer, want, receives)) == (bool(want) and receives and policy == "recompute")


def loading(store: str) -> Server:
    server = Server(stale_store=store)
    assert server.schedule(server.new("a", 11, FROM)) == 11
    server.step()
    return server


@pytest.mark.parametrize("store", [LMCACHE, ""])
def test_a_failed_load_fails_its_request_only_beside_a_store_that_keeps_old_blocks(store: str) -> None:
    server = loading(store)
    server.scheduler.hear_loads(["a"], ["a"])
    assert list(server.owner.failed) == ["a"] * bool(store)
    assert [server.scheduler.match("a", 0) for _ in range(3)] == ([None] * 3 if store else [None, 0, 0])


def test_a_load_that_is_taken_back_gets_no_other_blocks_beside_such_a_store() -> None:
    server = loading(LMCACHE)
    server.scheduler.hear_loads(["a"], [])
    server.scheduler.use(WEIGHTS.updated("files b"))
    assert [server.scheduler.match("a", 0) for _ in range(3)] == [None] * 3
    assert LMCACHE in server.owner.failed["a"]


def test_the_failed_loads_of_such_a_store_fail_no_request() -> None:
    server = loading(LMCACHE)
    server.scheduler.hear_loads(["a"], [])
    server.scheduler.allocate("a", 0, list)  # it runs, and is preempted later
    server.new("plain", 11, None)
    server.new("declined", 11, FROM | {"remote_request_id": "other"})
    names = ["a", "plain", "declined"]
    for name in names:
        server.scheduler.allocate(name, 0, list)  # the store loads it
    server.scheduler.hear_loads(names, names)
    assert [server.scheduler.match(name, 0) for name in names] == [0, 0, 0] and not server.owner.failed


def allocated(frees: Frees, status: str) -> dict[str, Any]:
    """Gives the request "a" blocks in a step. Returns vLLM's requests after that one has ended."""
    request = SimpleNamespace(request_id="a", status=SimpleNamespace(name=status), is_finished=lambda: True)
    frees.allocate(request)
    frees.step()
    return {"a": request}


def test_only_the_end_of_a_load_frees_a_request_that_has_ended_during_it() -> None:
    frees = Frees()
    kept = allocated(frees, LOADING)
    assert not frees.hear({"a"}, (), kept)
    assert not frees.hear({"a"}, {"a"}, kept)
    assert not frees.hear({"a"}, (), {})


def test_a_report_of_sending_frees_a_request_that_has_no_load() -> None:
    frees = Frees()
    assert frees.hear({"a"}, (), allocated(frees, "RUNNING")) == {"a"}
    kept = allocated(frees, LOADING)
    frees.hear((), {"a"}, kept)
    assert frees.hear({"a"}, (), kept) == {"a"}


def test_a_load_whose_end_was_not_heard_is_forgotten_when_its_request_runs_or_is_gone() -> None:
    frees = Frees()
    allocated(frees, LOADING)
    assert frees.hear({"a"}, (), allocated(frees, "RUNNING")) == {"a"}
    kept = allocated(frees, LOADING)
    frees.hear((), (), {})
    assert frees.hear({"a"}, (), kept) == {"a"}


def test_a_late_report_does_not_free_a_new_request_of_the_same_name() -> None:
    assert not Frees().hear({"a"}, (), {"a": SimpleNamespace(is_finished=lambda: False)})
