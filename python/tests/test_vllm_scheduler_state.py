"""The scheduler's side of vLLM for models with recurrent state."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from test_vllm_scheduler import FROM, SIZE, TO_PREFILL, Server, request


class Shortened(SimpleNamespace):
    """A fake request with the additional fields that `prompt.shorten` changes."""

    def update_block_hashes(self) -> None:
        self.block_hashes += range(len(self.block_hashes), len(self._all_token_ids) // SIZE)


def with_state(server: Server, name: str, length: int, params: Any, **more: Any) -> Any:
    fields = {"_all_token_ids": list(range(length)), "max_tokens": 5, "block_hashes": list(range(length // SIZE)), **more}
    made = Shortened(**vars(request(name, length, params, **fields)))
    server.scheduler.begin(made)
    return made


@pytest.mark.parametrize("length", [8, 10, 13])
def test_with_state_decode_computes_the_last_prompt_token(length: int) -> None:
    server = Server(has_state=True)
    made = with_state(server, "a", length, TO_PREFILL)
    assert (made.num_prompt_tokens, made.prompt_token_ids, made.max_tokens) == (length - 1, list(range(length - 1)), 1)
    assert made._all_token_ids == made.prompt_token_ids
    assert made.block_hashes == list(range((length - 1) // SIZE)), "no hash of the token that is gone"
    assert server.schedule(made) == 0
    opened, last = server.step(a=length - 1)
    assert (last.tokens, last.last, last.ends) == (length - 1, True, server.blocks["a"][-1:])
    other = with_state(server, "b", length, {**FROM, "remote_request_id": server.finish(made)["remote_request_id"]})
    assert other.num_prompt_tokens == length
    assert server.schedule(other, computed=4) == length - 1 - 4
    (call,) = server.step()
    assert (call.room, call.prompt, call.prefix) == (opened.room, opened.prompt, 4)


def test_with_state_a_one_token_prompt_is_not_transferred() -> None:
    server = Server(has_state=True)
    made = with_state(server, "a", 1, {**TO_PREFILL, "transfer_id": "x"})
    assert made.num_prompt_tokens == 1
    assert server.schedule(made) == 0
    assert server.step(a=1) == []
    assert server.finish(made) is None, "no parameters may be returned: decode could wait for a cache that is never sent"
    assert server.schedule(with_state(server, "b", 1, FROM)) == 0


def test_with_state_a_request_for_prompt_logprobs_is_not_transferred() -> None:
    """vLLM needs the probability of every prompt token, so decode recomputes the prompt."""
    server = Server(has_state=True)
    asked = SimpleNamespace(skip_reading_prefix_cache=True, seed=None)
    made = with_state(server, "a", 10, TO_PREFILL, sampling_params=asked)
    assert (made.num_prompt_tokens, len(made.prompt_token_ids), made.max_tokens) == (10, 10, 5)
    assert server.schedule(made) == 0
    assert server.step(a=10) == []
    assert server.finish(made) is None
    assert server.schedule(with_state(server, "b", 10, FROM, sampling_params=asked)) == 0


def test_state_slots_limit_concurrent_requests() -> None:
    server = Server(has_state=True)
    made = [with_state(server, name, 5, TO_PREFILL) for name in "abc"]
    assert [server.schedule(one) for one in made] == [0, 0, None]
    server.scheduler.limit(3)
    assert server.schedule(made[2]) == 0
    server.scheduler.end({"a": 1}, {})
    late = with_state(server, "d", 5, TO_PREFILL)
    assert server.schedule(late) == 0
    assert server.schedule(with_state(server, "e", 5, TO_PREFILL)) is None
