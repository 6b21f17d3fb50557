"""A later turn takes decode's cache through vLLM's own P2P tier, which runs beside KVFerry in MultiConnector."""

from __future__ import annotations

import uuid
from collections.abc import Mapping

from ... import tiny
from ...processes import free_ports
from .. import multi, routers
from ..servers import Pair
from ..tiny_pairs import fresh, wait
from ..traffic import all_moved
from .lab import Lab

PROMPT, ANSWER, QUESTION = 62, 72, 10  # tokens
PULLED = "vllm:prompt_tokens_by_source_total", "source"


def later_turns(lab: Lab) -> str:
    """Prefill takes the last answer from decode, and computes an edited one again. Each turn's cache still reaches decode by KVFerry."""
    ports = free_ports(2)
    roles = (lab.tiny_role("llama", connector=_connector(side, port)) for side, port in zip(("prefill", "decode"), ports, strict=True))
    servers, model = lab.pair(*roles), lab.tiny("llama")
    source = {"remote_host": "127.0.0.1", "remote_port": ports[1]}
    prompt, question = fresh(PROMPT, QUESTION)
    answer, _ = _turn(model, servers, prompt, ANSWER, None)
    wait(lambda: not servers.decode.metrics()["vllm:kv_cache_usage_perc"], "decode to store the answer's blocks")
    edited = [answer[0] ^ 1, *answer[1:]]
    _, after_edit = _turn(model, servers, prompt + edited + question, tiny.TOKENS, source)
    _, pulled = _turn(model, servers, prompt + answer + question, tiny.TOKENS, source)
    lab.stop()
    assert not after_edit, f"prefill has taken {after_edit} tokens from decode after an edit"
    assert pulled >= ANSWER - tiny.PAGE_TOKENS, f"prefill has taken {pulled} tokens from decode, want the answer's whole blocks"
    return f"all answers are right; prefill took {pulled} of {PROMPT + ANSWER + QUESTION} tokens from decode, and none after an edit"


def _connector(side: str, port: int) -> dict[str, object]:
    tier = {"type": "p2p", "host": "127.0.0.1", "port": port, "num_threads": 0}
    settings = {"spec_name": "TieringOffloadingSpec", "cpu_bytes_to_use": 16 << 20, "offload_prompt_only": False, "secondary_tiers": [tier]}
    module = f"{multi.__package__}.tier"
    return multi.connector(
        side, {"kv_connector": "OffloadingConnector", "kv_connector_module_path": module, "kv_connector_extra_config": settings}
    )


def _turn(model: tiny.Tiny, servers: Pair, prompt: list[int], tokens: int, source: Mapping[str, object] | None) -> tuple[list[int], int]:
    """Returns the answer, and how many tokens prefill has taken from another server. source: decode's tier, as llm-d's router names it."""
    before = servers.prefill.counts(*PULLED)
    pull = {"remote_kv_source": {"kv_request_id": uuid.uuid4().hex, **source}} if source else {}
    with all_moved(servers, [prompt]):
        first = servers.prefill.complete(prompt, max_tokens=1, kv_transfer_params=routers.TO_PREFILL | pull)
        assert first.tokens, f"prefill: {first}"
        answer = routers.decode(servers, prompt, first.content["kv_transfer_params"], max_tokens=tokens)
    assert answer.tokens and len(answer.tokens) == tokens and model.allows(prompt, answer.tokens), f"after {prompt}: got {answer}"
    return answer.tokens, int((servers.prefill.counts(*PULLED) - before)["external_kv_transfer"])
