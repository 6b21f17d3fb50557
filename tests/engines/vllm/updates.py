"""Tests that no cache outlives a reset, or the weights or the adapter that computed it."""

from __future__ import annotations

import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import torch
from safetensors.torch import save_file

from .. import tiny
from ..requests import Answer
from . import routers
from .lab import Lab
from .servers import Pair, Server
from .tiny_pairs import check, check_failed, check_moved, fresh, wait
from .traffic import wait_until_moving

WITH_ADAPTERS = ("--enable-lora", "--max-lora-rank", "8")
RANK = 8
SPARED = "so decode computes its prompt"


def reset(lab: Lab, servers: Pair, path: str = "/reset_prefix_cache?reset_external=true", undo: str = "") -> str:
    """A reset drops the caches that prefill keeps, and decode computes their prompts. One at decode loses none.

    undo: the path that makes a server work again.
    """
    model = lab.tiny("llama")
    wait_until_moving(servers)
    for server in (servers.prefill, servers.decode):
        (prompt,) = fresh(40)
        params, since = routers.prefill(servers, prompt), len(servers.decode.log())
        wait(lambda: "1 kept caches" in servers.prefill.held(), "prefill to keep the cache")
        assert (server.command(path) or {}).get("success", True), f"{server.process.name} has refused {path}"
        assert not server.held(), f"{server.process.name} still has {server.held()}"
        if undo:
            server.command(undo)
        if server is servers.prefill:
            _check_spared(model, prompt, routers.decode(servers, prompt, params), servers.decode, since, "caches were reset")
        else:
            check(model, [prompt], [routers.decode(servers, prompt, params)])
    check_moved(model, servers, fresh(40))
    return f"{path} drops kept caches"


def busy_reset(lab: Lab, servers: Pair) -> str:
    """A reset that preempts the running requests also drops the kept caches."""
    (kept, running), prefill = fresh(40, 5), servers.prefill
    routers.prefill(servers, kept)
    with ThreadPoolExecutor(1) as thread:
        answer = thread.submit(prefill.complete, running, max_tokens=lab.longest - 10)
        wait(lambda: prefill.metrics()["vllm:num_requests_running"] or answer.done(), "a running request")
        assert prefill.command("/reset_prefix_cache?reset_external=true&reset_running_requests=true")["success"]
        assert not prefill.held() and answer.result().tokens, f"prefill has {prefill.held()}, and answers {answer.result()}"
    return "the running request goes on, and the kept cache is dropped"


def paused(lab: Lab, servers: Pair) -> str:
    """Prefill pauses although a paused decode expects its cache."""
    (prompt,), since, pause = fresh(40), len(servers.decode.log()), "/pause?mode=keep&clear_cache=false"
    params = routers.prefill(servers, prompt)
    servers.decode.command(pause)
    with ThreadPoolExecutor(1) as thread:
        answer = thread.submit(routers.decode, servers, prompt, params)
        servers.prefill.command(pause)
        for server in (servers.prefill, servers.decode):
            server.command("/resume")
    _check_spared(lab.tiny("llama"), prompt, answer.result(), servers.decode, since, "has paused")
    return "prefill gives decode time to fetch the cache, and then drops it"


def weights(lab: Lab, servers: Pair) -> str:
    """Caches move only between equal weights. An update drops those that wait, load or lie in a prefix cache."""
    old, new = lab.tiny("llama"), lab.tiny("llama", seed=1)
    cached, kept, loading = fresh(40, 40, 40)
    check_moved(old, servers, [cached])
    params, since = routers.prefill(servers, kept), len(servers.decode.log())
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(routers.decode, servers, loading, {"do_remote_prefill": True, "transfer_id": str(uuid.uuid4())})
        wait(lambda: "1 loads" in servers.decode.held(), "a load")
        _reload(servers.decode, new.folder)
        _check_spared(new, loading, waiting.result(), servers.decode, since, SPARED)
    check_failed(routers.decode(servers, kept, params), servers.decode, since, "did not receive")
    _check_differs(servers, "weights")
    _reload(servers.prefill, new.folder)
    check_moved(new, servers, [cached, kept])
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
    for server in (servers.prefill, servers.decode):  # a later test may replace only one of them
        server.command("/update_weight_version", {"new_version": ""})
    return "a reload, an unknown call and a version on one side are each refused, until the other side follows"


def adapters(lab: Lab, servers: Pair) -> str:
    """Adapters are compared by content, also if one is reloaded under its name and path. The servers need WITH_ADAPTERS."""
    folders = {server: lab.scratch() for server in (servers.prefill, servers.decode)}
    (prompt,), answers = fresh(40), []

    def load(server: Server, seed: int) -> None:
        write_adapter(folders[server], lab.tiny("llama").folder, seed)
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


def _check_spared(model: tiny.Tiny, prompt: list[int], answer: Answer, decode: Server, since: int, cause: str) -> None:
    """Raises unless decode has computed the prompt with this model, and has logged that and the cause. since: as for `check_failed`."""
    check(model, [prompt], [answer])
    wait(lambda: all(text in decode.log()[since:] for text in (cause, SPARED)), f"{cause!r} and {SPARED!r} in decode's log")


def _check_differs(servers: Pair, part: str, **fields: object) -> None:
    since = len(servers.decode.log())
    check_failed(routers.nixl(servers, fresh(40)[0], **fields), servers.decode, since, f"the {part} differ")


def _reload(server: Server, folder: Path) -> None:
    server.command("/collective_rpc", {"method": "reload_weights", "kwargs": {"weights_path": str(folder)}})


def write_adapter(folder: Path, model: Path, seed: int) -> None:
    """Writes a random adapter for the values of a Llama's attention, which may be a LLaVA's."""
    whole, source = json.loads((model / "config.json").read_text()), torch.Generator().manual_seed(seed)
    config, layers = (whole["text_config"], "language_model.model.layers") if "text_config" in whole else (whole, "model.layers")
    shapes = {"A": (RANK, config["hidden_size"]), "B": (config["num_key_value_heads"] * config["head_dim"], RANK)}
    tensors = {
        f"base_model.model.{layers}.{layer}.self_attn.v_proj.lora_{part}.weight": torch.randn(shape, generator=source) / 2
        for layer in range(config["num_hidden_layers"])
        for part, shape in shapes.items()
    }
    save_file(tensors, folder / "adapter_model.safetensors")
    (folder / "adapter_config.json").write_text(json.dumps({"r": RANK, "lora_alpha": RANK, "target_modules": ["v_proj"]}))
