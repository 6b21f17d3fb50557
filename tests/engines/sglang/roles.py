"""Running servers swap their roles."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path

import torch
from safetensors.torch import save_file

from ..device import direct
from ..lab import wrong
from ..models import FOUR_LAYERS
from ..requests import Answer, get, post
from . import updates
from .lab import Lab
from .servers import ADMIN, Deployment, Pair, Server
from .traffic import check_arrived, check_free, wait

FLAGS = "--enable-pd-role-switch", "--skip-server-warmup"
# Each server may become decode. SGLang sizes its cache for both roles.
ON_A_CPU = "--mem-fraction-static", "0.7", "--disaggregation-decode-retraction-backup", "cpu_tensor"
ADAPTERS = "--enable-lora", "--lora-backend", "torch_native", "--max-lora-rank", "8", "--lora-target-modules", "o_proj"
SWITCH_S = 280


def swapped(lab: Lab) -> str:
    """Servers keep their nodes, their weights and their adapters. No switch counts as a loss, but a kill just after one does."""
    usual, old, new = lab.usual(), lab.usual().model, lab.tuned()
    uneven = replace(usual, decode=replace(usual.decode, tensor_parallel=2), environment=lab.patched() | {"ENGINES_ADAPTERS": "1"})
    deployment = _switching(uneven, *ON_A_CPU, *ADAPTERS)
    servers = lab.pair(deployment)
    nodes = {server: server.node().pid for server in (servers.prefill, servers.decode)}
    _serve(lab, servers, old)
    for server in nodes:
        updates.call(server, "load_lora_adapter", lora_name="same", lora_path=str(random_adapter(lab, seed=1)))
        updates.call(server, "load_lora_adapter", lora_name="unlike", lora_path=str(random_adapter(lab, seed=server.port)))
    adapted = _ask_adapter(lab, servers, "same").tokens
    servers = _swap(lab, servers, deployment)
    _serve(lab, servers, old)
    assert adapted and _ask_adapter(lab, servers, "same").tokens == adapted, "an adapter gives other tokens after a switch"
    assert "[prompt-differs]" in str(_ask_adapter(lab, servers, "unlike").content), "unlike adapters pass after a switch"
    updates.load(servers.decode, new)
    servers = _swap(lab, servers, deployment)
    (prompt,) = lab.prompts(seed=2, lengths=[70])
    for answer in servers.ask(prompt):
        assert answer.tokens is None and "the weights differ" in str(answer.content), f"a switch forgets an update: {answer}"
    updates.load(servers.decode, new)
    _serve(lab, servers, new)
    servers = _swap(lab, servers, deployment)
    assert nodes == {server: server.node().pid for server in nodes}, "a node has started again"
    assert [_lost(server) for server in nodes] == [0, 0], "a switch counts as a loss"
    os.killpg(servers.prefill.process.pid, signal.SIGKILL)
    wait(lambda: _lost(servers.decode) == 1, "a kill just after a switch does not count as a loss")
    lab.stop()
    return "answers are right after 3 swaps, an update of one server is still refused, and only the kill counts as a loss"


def with_slow_cards(lab: Lab) -> str:
    """Exported caches keep the direct path, although the cards need time to let go of them."""
    deployment = replace(_switching(lab.usual()), environment=direct.ONLY_DIRECT | {"SIMULATED_CARD_DEREGISTERS_IN": "500ms"})
    with direct.nodes(lab):
        servers = lab.pair(deployment)
    _serve(lab, servers, deployment.model)
    exports = {server: direct.exports(server.node().pid) for server in (servers.prefill, servers.decode)}
    for _ in range(2):
        servers = _swap(lab, servers, deployment)
        _serve(lab, servers, deployment.model)
    for server, before in exports.items():
        directly, by_ring = direct.sent(server.process.log.read_text())
        assert directly and not by_ring, f"{server.process.name} has sent {directly} bytes directly, and {by_ring} by the ring"
        assert direct.exports(server.node().pid) == before, "a node keeps dma-bufs of an earlier role"
        assert not _lost(server), "a switch counts as a loss"
    lab.stop()
    return "answers are right after 2 swaps, by the direct path alone"


def _switching(usual: Deployment, *more: str) -> Deployment:
    prefill, decode = (replace(role, options=(*FLAGS, *more)) for role in (usual.prefill, usual.decode))
    return replace(usual, prefill=prefill, decode=decode)


def _swap(lab: Lab, servers: Pair, deployment: Deployment) -> Pair:
    """Returns the new pair, once its nodes show the new roles and that it is ready."""
    check_free(servers)
    for server, role in (servers.prefill, "decode"), (servers.decode, "prefill"):
        body = {"new_role": role, "decode_cuda_graph_memory_gb": 0.0}
        answer = post(f"{server.url}/pd_role_switch", body, SWITCH_S, headers=ADMIN)
        assert answer.status == HTTPStatus.OK, f"{server.process.name} does not switch: {answer}"
    after = Pair(servers.decode, servers.prefill, deployment)
    wait(lambda: [pair["state"] for pair in after.decode.pairs()] == ["ready"], "the new pair is not the only one, or not ready")
    command = [lab.program_path, "engines", "--address", _address(after.decode)]
    table = subprocess.run(command, env=lab.environment() | {"COLUMNS": "1000"}, capture_output=True, text=True, check=True).stdout
    for server, role in (after.prefill, "prefill"), (after.decode, "decode"):
        rows = [row.split() for row in table.splitlines() if str(server.port) in row]
        assert rows and all(role in row for row in rows), f"want {role} for port {server.port}:\n{table}"
    return after


def _serve(lab: Lab, servers: Pair, model: Path) -> None:
    asked = lab.prompts(seed=1, lengths=[21, 70])
    answers = [servers.ask(prompt)[1] for prompt in asked]
    errors = wrong(lab.oracle(model), asked, answers)
    assert not errors, "\n".join(errors)
    for answer in answers:
        check_arrived(servers.decode, answer.content["meta_info"]["id"])


def random_adapter(lab: Lab, seed: int) -> Path:
    """Writes a random adapter for the usual model."""
    folder, chance, width = lab.scratch(), torch.Generator().manual_seed(seed), FOUR_LAYERS.heads * FOUR_LAYERS.head_size
    tensors = {
        f"base_model.model.model.layers.{layer}.self_attn.o_proj.lora_{half}.weight": torch.randn(shape, generator=chance)
        for layer in range(FOUR_LAYERS.layers)
        for half, shape in (("A", (8, width)), ("B", (width, 8)))
    }
    save_file(tensors, folder / "adapter_model.safetensors")
    (folder / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": 8, "lora_alpha": 8, "target_modules": ["o_proj"]}))
    return folder


def _ask_adapter(lab: Lab, servers: Pair, name: str) -> Answer:
    return servers.send(servers.body(lab.prompts(seed=3, lengths=[40])[0]) | {"lora_path": name})[1]


def _lost(server: Server) -> int:
    return int(get(f"http://{_address(server)}/v1/node").content["counters"]["lost_servers"])


def _address(server: Server) -> str:
    return str(re.findall(r'serving HTTP.*"address": ?"([^"]+)"', server.process.log.read_text())[-1])
