"""Which requests have the same prompt hash."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from kvferry.vllm.prompt import describe


def hashed(name: str, path: str) -> bytes:
    """Returns the hash of a request that uses an adapter."""
    sampling = SimpleNamespace(skip_reading_prefix_cache=False)
    adapter = SimpleNamespace(lora_name=name, lora_path=path)
    request = SimpleNamespace(
        prompt_token_ids=[1, 2, 3], num_prompt_tokens=3, prompt_embeds=None, cache_salt=None, mm_features=[], sampling_params=sampling
    )
    request.lora_request, request.request_id, request.trace_headers = adapter, "r", None
    return describe(request).hash


@pytest.mark.parametrize("path", ["/elsewhere/sql-2", "sql-2", "org/sql-2", "/adapters/sql-2/"])
def test_the_parent_directory_of_an_adapter_does_not_affect_the_hash(path: str) -> None:
    assert hashed("sql", path) == hashed("sql", "/adapters/sql-2")


@pytest.mark.parametrize(("name", "path"), [("sql", "/adapters/sql-3"), ("code", "/adapters/sql-2"), ("sql", "")])
def test_another_adapter_or_version_has_another_hash(name: str, path: str) -> None:
    assert hashed(name, path) != hashed("sql", "/adapters/sql-2")
