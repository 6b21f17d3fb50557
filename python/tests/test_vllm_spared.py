"""Which failed loads decode computes under the policy fail, without vLLM. tests/engines/vllm/spared.py has vLLM's side."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from kvferry import codes
from kvferry.vllm.calls import Abort, Refuse
from test_vllm_routers import QWEN, WITH_MEDIA, bare, item, stand_in
from test_vllm_scheduler import FROM, TO_PREFILL, WEIGHTS, Server, Status, samples


def lose(server: Server, name: str, loss: str) -> None:
    if loss == "reset":
        server.scheduler.hear_resets([name])
    else:
        server.scheduler.use(WEIGHTS.updated())


either_loss = pytest.mark.parametrize("loss", ["reset", "update"])


@either_loss
@pytest.mark.parametrize(
    ("settings", "params", "media", "want"),
    [
        pytest.param({}, FROM, [], True, id="a text"),
        pytest.param({}, FROM, item(), True, id="a picture"),
        pytest.param({"trusts_router": True}, FROM, [], True, id="a text from a trusted router"),
        pytest.param({"trusts_router": True}, FROM, item(), False, id="a picture from a trusted router"),
        pytest.param({}, WITH_MEDIA, stand_in(), False, id="a stand-in"),
        pytest.param({}, WITH_MEDIA, [], False, id="placeholders"),
        pytest.param({"media_support": QWEN}, FROM, bare(), False, id="a bare item"),
        pytest.param({"stale_store": "LMCacheMPConnector"}, FROM, [], False, id="beside LMCache"),
    ],
)
def test_only_a_prompt_that_decode_can_compute_is_spared(loss: str, settings: Any, params: Any, media: list[Any], want: bool) -> None:
    server = Server(**settings)
    assert server.schedule(server.new("a", 11, params, mm_features=media)) == 11
    assert not server.scheduler.is_spared("a")
    lose(server, "a", loss)
    assert server.scheduler.is_spared("a") == want


@either_loss
def test_the_copies_of_a_lost_cache_are_spared_and_later_loads_are_not(loss: str) -> None:
    server, _ = samples()
    lose(server, "0_a", loss)
    server.schedule(server.new("b", 11, FROM | {"remote_request_id": "other"}))
    assert [server.scheduler.is_spared(name) for name in ("0_a", "1_a", "b", "unknown")] == [True, True, False, False]


@either_loss
def test_a_request_is_spared_only_during_its_own_load(loss: str) -> None:
    server = Server()
    server.schedule(made := server.new("a", 11, FROM))
    lose(server, "a", loss)
    assert server.schedule(made) is None
    assert not server.scheduler.is_spared("a")


INCOMPLETE = dataclasses.replace(WEIGHTS, files="incomplete 1")


@pytest.mark.parametrize("has_blocks", [False, True])
@pytest.mark.parametrize(
    ("updates", "spares", "fails"),
    [
        pytest.param([INCOMPLETE], True, True, id="a failed reload"),
        pytest.param([WEIGHTS.failed("chance")], True, True, id="a failed call"),
        pytest.param([WEIGHTS.failed("chance"), WEIGHTS.failed("chance").updated()], True, True, id="a part after a failed one"),
        pytest.param([WEIGHTS.updated()], True, False, id="a good reload"),
        pytest.param([INCOMPLETE, WEIGHTS.updated()], True, False, id="an update in several parts"),
        pytest.param([WEIGHTS.updated().made_up()], True, False, id="made-up weights"),
        pytest.param([INCOMPLETE], False, False, id="the policy recompute"),
    ],
)
def test_no_spared_request_is_computed_with_incomplete_weights(updates: Any, spares: bool, fails: bool, has_blocks: bool) -> None:
    server = Server()
    server.scheduler.spares = spares
    made = server.new("a", 11, FROM)
    if has_blocks:
        server.schedule(made)
    for weights in updates:
        server.scheduler.use(weights)
    answers = [server.schedule(made) for _ in range(2)]
    assert (answers == [None, None], "a" in server.owner.failed) == (fails, fails)


def test_a_fault_ends_the_exemption_of_a_load_but_not_of_a_request_in_the_queue() -> None:
    server = Server(drops_steps=True)
    loading, queued = (server.new(name, 11, FROM | {"remote_request_id": name}) for name in ("loading", "queued"))
    server.scheduler.use(WEIGHTS.updated())
    server.schedule(loading)
    server.step()
    server.scheduler.hear_fault()
    server.schedule(queued)
    assert [server.scheduler.is_spared(name) for name in ("loading", "queued")] == [False, True]


@pytest.mark.parametrize(("event", "want"), [("reset", codes.RESET), ("update", codes.RESET), ("the client leaves", "")])
def test_prefill_gives_the_code_only_for_a_reset_or_an_update(event: str, want: str) -> None:
    server = Server()
    server.schedule(made := server.new("a", 11, TO_PREFILL))
    server.step(a=0)
    if event == "reset":
        server.scheduler.release("the server has paused", lasts=True)
    elif event == "update":
        server.scheduler.use(WEIGHTS.updated())
    server.finish(made, Status.FINISHED_LENGTH_CAPPED if want else Status.FINISHED_ABORTED)
    assert {codes.of(call.reason) for call in server.step() if isinstance(call, Abort | Refuse)} == {want}
