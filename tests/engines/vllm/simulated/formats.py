"""Tests that a pair of servers gives the tokens of one server alone, with a quantized cache, unlike blocks or a draft model."""

from __future__ import annotations

import functools
import json
import secrets
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import torch
from safetensors.torch import save_file
from transformers import AutoConfig, AutoModelForCausalLM

from ... import tiny
from .. import routers
from ..servers import Pair, Role, Server
from ..tiny_pairs import wait
from ..traffic import all_moved
from .lab import Lab

LENGTHS = (5, 33, 48, 49, 70, 150)
DRAFTS, ACCEPTED = "vllm:spec_decode_num_draft_tokens_total", "vllm:spec_decode_num_accepted_tokens_total"
GENERATED = "vllm:generation_tokens_total"
WINDOW = 16
# These caches have layers that end inside a page. Above 1 GiB their exports would share that page, which the simulated GPU cannot do.
ONE_EXPORT = ("--kv-cache-memory-bytes", str(256 << 20))


def fp8(lab: Lab) -> str:
    """Both sides keep 8-bit keys and values, in blocks of unlike sizes."""
    roles = (lab.roomy_role("llama", options=(*ONE_EXPORT, "--kv-cache-dtype", "fp8", "--block-size", str(tokens))) for tokens in (32, 16))
    return _as_alone(lab, lab.pair(*roles))


def unlike_blocks(lab: Lab) -> str:
    """The layers of Gemma 4 that keep all tokens have fewer heads, and so vLLM gives them larger blocks."""
    role = lab.tiny_role("unlike-blocks", options=ONE_EXPORT)
    servers = lab.pair(role, role)
    assert "blocks of 16 and 32 tokens" in servers.decode.log(), "the groups have one block size"
    return _as_alone(lab, servers)


def draft(lab: Lab) -> str:
    """An EAGLE draft guesses as well as on one server. It has a window, so prefill leaves the last token of a prompt to decode."""
    model, guesser = model_and_draft(lab.folder / "eagle")

    def role(tokens: int) -> Role:
        speculation = json.dumps({"method": "eagle", "model": str(guesser), "num_speculative_tokens": tokens})
        return replace(lab.tiny_role("llama", options=("--speculative-config", speculation), answer_tokens=10), model=model)

    return _as_alone(lab, lab.pair(role(1), role(2)), drafts=True)


def _as_alone(lab: Lab, servers: Pair, drafts: bool = False) -> str:
    """Raises unless each prompt gets the same answer, with as many draft tokens, at decode alone and with prefill's cache."""
    asked, decode, counted = tiny.prompts(lab.seed(7), LENGTHS), servers.decode, (DRAFTS, ACCEPTED) if drafts else ()
    before = decode.metrics()
    alone = [decode.complete(prompt, cache_salt=secrets.token_hex()).tokens for prompt in asked]
    assert all(alone), f"decode alone gave {alone}"
    want, before = _counts(decode, before, sum(map(len, alone)), counted), decode.metrics()
    with all_moved(servers, asked):
        apart = [routers.nixl(servers, prompt).tokens for prompt in asked]
    assert apart == alone, f"want {alone}, got {apart}"
    got = _counts(decode, before, sum(map(len, apart)), counted)
    if not drafts:
        return f"{len(asked)} caches arrive, and the answers are those of one server"
    # vLLM pads the first step after a load with placeholders, and counts them as rejected drafts.
    assert got[ACCEPTED] == want[ACCEPTED], f"want the counts {want}, got {got}"
    assert want[ACCEPTED] > want[DRAFTS] / 2, f"the draft guesses too badly to show a fault: {want}"
    return f"{len(asked)} caches arrive; the answers are those of one server, and so are the {got[ACCEPTED]} accepted draft tokens"


def _counts(server: Server, before: dict[str, float], tokens: int, names: Sequence[str]) -> dict[str, int]:
    """Returns by how much metrics have grown, once they include all generated tokens."""
    wait(lambda: server.metrics()[GENERATED] >= before[GENERATED] + tokens, "the metrics of the last answer")
    after = server.metrics()
    return {name: int(after[name] - before[name]) for name in names}


@functools.cache
def model_and_draft(folder: Path) -> tuple[Path, Path]:
    """Writes a model of one layer, and a draft that repeats that layer. Its guesses are right as long as its own cache is."""
    torch.manual_seed(0)
    settings = {"num_hidden_layers": 1, "sliding_window": WINDOW, "layer_types": ["sliding_attention"], "pad_token_id": None}
    config = AutoConfig.for_model("llama", **tiny.COMMON | settings)
    model = AutoModelForCausalLM.from_config(config).float()
    embeddings = model.get_input_embeddings().weight.data
    embeddings /= embeddings.square().mean(1, keepdim=True).sqrt()  # EAGLE has no norm before its first layer
    model.save_pretrained(folder / "model")
    config.target_layer_count = 1
    config.save_pretrained(folder / "draft")
    weights = {name: tensor for name, tensor in model.model.state_dict().items() if name.startswith("layers") and "input_" not in name}
    weights["fc.weight"] = torch.eye(config.hidden_size, 2 * config.hidden_size)  # takes the embedding, and drops the hidden state
    save_file(weights, folder / "draft" / "model.safetensors")
    return folder / "model", folder / "draft"
