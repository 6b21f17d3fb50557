"""Which caches are loaded inline, without vLLM."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from kvferry.limits import ARRIVAL_SLOTS, INLINE_BYTES
from kvferry.vllm.arrivals import Reader, Writer
from kvferry.vllm.inline import Inline, Support, can_repeat, obstacle
from kvferry.vllm.params import room_of
from kvferry.vllm.prompt import Prompt, describe
from kvferry.vllm.steps import Receive
from kvferry.vllm.versions import TESTED
from kvferry.vllm.worker import Worker
from test_vllm_scheduler import FROM, SETUP, SIZE, WEIGHTS, Server, request

PROMPT = Prompt(8, b"h")
STEP_BLOCKS = 4  # blocks that one step loads inline


class Decode(Server):
    """A server with two workers that can load inline."""

    def __init__(self) -> None:
        super().__init__(workers=2, staging_blocks=100)
        self.tables = [Writer(), Writer()]
        for table in self.tables:
            self.scheduler.inline.connect(Support(table.address, INLINE_BYTES // STEP_BLOCKS))

    def staged(self, name: str, length: int, workers: int = 2) -> Any:
        """Returns a new request whose cache has arrived on the given number of workers."""
        made = self.new(name, length, FROM | {"remote_request_id": name})
        for table in self.tables[:workers]:
            table.add(room_of(name), describe(made).prompt(WEIGHTS))
        return made

    def inline(self) -> list[bool]:
        """Returns which loads of the next step are inline."""
        return [call.inline for call in self.step()]


@pytest.mark.parametrize("workers", [0, 1, 2])
def test_a_load_is_inline_only_if_every_worker_has_the_cache(workers: int) -> None:
    server = Decode()
    server.schedule(server.staged("a", 8, workers))
    assert server.inline() == [workers == 2]


@pytest.mark.parametrize("prefix", [0, SIZE])
@pytest.mark.parametrize("more", range(1, 2 * SIZE + 2))
def test_an_inline_load_leaves_one_token_to_compute(prefix: int, more: int) -> None:
    server = Decode()
    loaded = server.schedule(server.staged("a", prefix + more), prefix)
    assert (loaded, server.inline()) == ((more - 1, [True]) if more > 1 else (1, [False]))


def test_the_limit_covers_all_loads_of_a_step() -> None:
    server = Decode()
    for name in "abc":
        server.schedule(server.staged(name, STEP_BLOCKS // 2 * SIZE))
    assert server.inline() == [True, True, False]
    server.scheduler.end({}, dict.fromkeys("abc", 2))
    server.schedule(server.staged("d", STEP_BLOCKS * SIZE))
    assert server.inline() == [True]


def test_no_step_waits_behind_a_background_load() -> None:
    server = Decode()
    server.schedule(server.staged("large", STEP_BLOCKS * SIZE + 1))
    server.schedule(server.staged("small", SIZE))
    assert server.inline() == [False, False]


def test_a_request_that_has_to_wait_loads_in_the_background() -> None:
    server = Decode()
    made = server.staged("a", 8)
    server.scheduler.match("a", 0)
    server.schedule(made)
    assert server.inline() == [False]


def test_a_request_waits_one_step_if_it_may_share_blocks_with_an_inline_load() -> None:
    server = Decode()
    server.schedule(server.staged("a", 3 * SIZE), SIZE)
    assert server.schedule(server.new("same prefix", 3 * SIZE, None), SIZE) == 0
    longer = server.new("longer prefix", 3 * SIZE, None)
    assert server.schedule(longer, 2 * SIZE) is None
    server.step()
    assert server.schedule(longer, 2 * SIZE) == 0


def test_an_entry_matches_only_its_room_and_prompt() -> None:
    writer = Writer()
    reader, collision = Reader(writer.address), 1 + ARRIVAL_SLOTS
    writer.add(1, PROMPT)
    for other in ((2, PROMPT), (collision, PROMPT), (1, Prompt(9, b"h")), (1, Prompt(8, b"i"))):
        assert not reader.has(*other)
        writer.remove(*other)
    assert reader.has(1, PROMPT)
    writer.add(collision, PROMPT)
    assert not reader.has(1, PROMPT)


def test_a_worker_on_another_host_disables_inline_loads() -> None:
    near, far = Writer(), Writer()
    near.add(1, PROMPT)
    for path in (near.address.path, f"{near.address.path}-missing"):
        inline = Inline(workers=2)
        for address in (near.address, replace(far.address, path=path)):
            inline.connect(Support(address, 1))
        assert not inline.accepts(1, PROMPT, 1)


@pytest.mark.parametrize(("outcome", "invalid"), [(True, set()), (False, {3, 4}), (RuntimeError(), {3, 4})])
def test_blocks_are_invalid_unless_their_load_succeeds(outcome: object, invalid: set[int]) -> None:
    worker = Worker(None, SETUP)
    worker.receiver = mock.Mock(load=mock.Mock(side_effect=[outcome]))
    worker.begin([Receive("a", 1, "p", PROMPT, 0, 0, [[3, 4]], 1.0, inline=True)], idle=False)
    assert [worker.invalid_blocks(), worker.invalid_blocks()] == [invalid, set()]


def config(policy: str = "recompute", dp: int = 1, **more: Any) -> Any:
    """Returns the fields of a VllmConfig that `obstacle` reads."""
    return SimpleNamespace(
        kv_transfer_config=SimpleNamespace(kv_load_failure_policy=policy),
        parallel_config=SimpleNamespace(data_parallel_size=dp),
        **{"max_concurrent_batches": 1, "speculative_config": None, "use_v2_model_runner": False, **more},
    )


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({}, ""),
        ({"config": config("fail", use_v2_model_runner=True)}, ""),
        ({"config": config(use_v2_model_runner=True)}, "V2"),
        ({"config": config(max_concurrent_batches=2)}, "overlap"),
        ({"config": config(dp=2)}, "data parallel"),
        ({"config": config(speculative_config=object())}, "speculative"),
        ({"config": None, "version": "9.9.9"}, "untested"),
        ({"exclusive": False}, "only connector"),
        *(({"windows": windows}, "cache groups") for windows in ([64], [0, 0], [0, None])),
    ],
)
def test_servers_that_cannot_recover_do_not_load_inline(change: dict[str, Any], reason: str) -> None:
    plain: dict[str, Any] = {"config": config(), "version": TESTED[0], "windows": [0], "exclusive": True}
    found = obstacle(**plain | change)
    assert reason in found if reason else not found


@pytest.mark.parametrize(
    "change", [{"sampling_params": None}, {"sampling_params": SimpleNamespace(seed=0)}, {"mm_features": [1]}, {"prompt_embeds": [1]}]
)
def test_requests_that_cannot_repeat_a_step_do_not_load_inline(change: dict[str, Any]) -> None:
    assert not can_repeat(request("a", 8, FROM, **change))
