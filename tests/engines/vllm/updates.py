"""Tests that no cache outlives a reset, or the weights or the adapter that computed it."""

from __future__ import annotations

import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import torch
from safetensors.torch import save_file

from . import routers
from .lab import Lab
from .servers import Pair, Server
from .tiny_pairs import check, check_failed, check_moved, fresh, wait

WITH_ADAPTERS = ("--enable-lora", "--max-lora-rank", "8")
RANK = 8


def reset(lab: Lab, servers: Pair, path: str = "/reset_prefix_cache?reset_external=true", undo: str = "") -> str:
    """A reset drops a cache that prefill keeps, and one that decode has fetched early. undo: the path that makes a server work again."""
    model = lab.tiny("llama")
    for server in (servers.prefill, servers.decode):
        # Decode fetches early only as much as the longest request has, so prefill keeps the second cache.
        asked = fresh(lab.longest - 10, 40)
        params = [routers.prefill(servers, prompt) for prompt in asked]
        wait(lambda: "1 staged rooms" in servers.prefill.held(), "decode to fetch the first cache")
        since = len(servers.decode.log())
        server.command(path)
        wait(lambda server=server: "staged rooms" not in server.held(), f"{server.process.name} to drop its cache")
        if undo:
            server.command(undo)
        dropped, kept = (1, 0) if server is servers.prefill else (0, 1)
        check_failed(routers.decode(servers, asked[dropped], params[dropped]), servers.decode, since, "did not receive")
        check(model, [asked[kept]], [routers.decode(servers, asked[kept], params[kept])])
    check_moved(model, servers, fresh(40))
    return f"{path} drops kept and early caches"


def weights(lab: Lab, servers: Pair) -> str:
    """Caches move only between equal weights. An update drops those that wait, load or lie in a prefix cache."""
    old, new = lab.tiny("llama"), lab.tiny("llama", seed=1)
    cached, staged, loading = fresh(40, 40, 40)
    check_moved(old, servers, [cached])
    params, since = routers.prefill(servers, staged), len(servers.decode.log())
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(routers.decode, servers, loading, {"do_remote_prefill": True, "transfer_id": str(uuid.uuid4())})
        wait(lambda: "2 staged rooms" in servers.decode.held(), "a load and an early cache")
        _reload(servers.decode, new.folder)
        check_failed(waiting.result(), servers.decode, since, "the weights were updated")
    check_failed(routers.decode(servers, staged, params), servers.decode, since, "did not receive")
    _check_differs(servers, "weights")
    _reload(servers.prefill, new.folder)
    check_moved(new, servers, [cached, staged])
    # Any function could change the weights.
    servers.prefill.command("/collective_rpc", {"method": "get_draft_model"})
    _check_differs(servers, "weights")
    for server in (servers.prefill, servers.decode):
        _reload(server, old.folder)
    version = {"new_version": str(uuid.uuid4())}
    servers.decode.command("/update_weight_version", version)
    _check_differs(servers, "weights")
    servers.prefill.command("/update_weight_version", version)
    check_moved(old, servers, [cached])
    lab.stop()  # a later test may replace only one of the servers, and the other has this version
    return "a reload, an unknown call and a version on one side are each refused, until the other side follows"


def adapters(lab: Lab, servers: Pair) -> str:
    """Adapters are compared by content, also if one is reloaded under its name and path. The servers need WITH_ADAPTERS."""
    folders = {server: lab.scratch() for server in (servers.prefill, servers.decode)}
    (prompt,), answers = fresh(40), []

    def load(server: Server, seed: int) -> None:
        _write_adapter(folders[server], lab.tiny("llama").folder, seed)
        server.command("/v1/load_lora_adapter", {"lora_name": "a", "lora_path": str(folders[server]), "load_inplace": bool(answers)})

    for seed in (1, 2):
        load(servers.prefill, seed)
        if answers:
            _check_differs(servers, "adapters", model="a")
        load(servers.decode, seed)
        # A salt keeps this answer from using the prefix cache.
        answers.append(servers.prefill.complete(prompt, model="a", cache_salt=str(seed)).tokens)
        answer = routers.nixl(servers, prompt, model="a")
        assert answer.tokens is not None and answer.tokens == answers[-1], f"adapter {seed}: want {answers[-1]}, got {answer}"
    assert answers[0] != answers[1], "the adapters give the same answer"
    return "an adapter that is reloaded in place on one side is refused, until the other side follows"


def _check_differs(servers: Pair, part: str, **fields: object) -> None:
    since = len(servers.decode.log())
    check_failed(routers.nixl(servers, fresh(40)[0], **fields), servers.decode, since, f"the {part} differ")


def _reload(server: Server, folder: Path) -> None:
    server.command("/collective_rpc", {"method": "reload_weights", "kwargs": {"weights_path": str(folder)}})


def _write_adapter(folder: Path, model: Path, seed: int) -> None:
    """Writes a random adapter for the values of a Llama's attention."""
    config, source = json.loads((model / "config.json").read_text()), torch.Generator().manual_seed(seed)
    shapes = {"A": (RANK, config["hidden_size"]), "B": (config["num_key_value_heads"] * config["head_dim"], RANK)}
    tensors = {
        f"base_model.model.model.layers.{layer}.self_attn.v_proj.lora_{part}.weight": torch.randn(shape, generator=source) / 2
        for layer in range(config["num_hidden_layers"])
        for part, shape in shapes.items()
    }
    save_file(tensors, folder / "adapter_model.safetensors")
    (folder / "adapter_config.json").write_text(json.dumps({"r": RANK, "lora_alpha": RANK, "target_modules": ["v_proj"]}))
