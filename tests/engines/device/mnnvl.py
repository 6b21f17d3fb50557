"""Tests servers that ask for NVLink with Mooncake's or UCX's variable.

Only a node reads those variables, so running servers get new nodes instead of starting again.
Each test takes a function that checks some answers, once the servers are a pair.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from . import paths

MOONCAKE, UCX = "MC_FORCE_MNNVL", "UCX_CUDA_IPC_ENABLE_MNNVL"
WITH_IMEX = {MOONCAKE: "1", "SIMULATED_GPU_LINKS": "fabric"}
# Of requests. Bytes take the ring until decode has mapped the outbox.
ROUNDS = 5

Serve = Callable[[Any, Any], str]


def with_imex(lab: Any, servers: Any, serve: Serve) -> str:
    """Servers that have started with WITH_IMEX take fabric. If only one of them asks, they take the ring."""
    sides = {"prefill": servers.prefill, "decode": servers.decode}
    for name, server in sides.items():
        lines = server.process.log.read_text().splitlines()
        assert any(MOONCAKE in line and "can end the decode server" in line for line in lines), f"{name} does not log source and risk"
    for _ in range(ROUNDS):
        serve(lab, servers)
        sent = paths.sent_by(servers.prefill)
        if sent["fabric"]:
            break
    assert sent["fabric"], f"bytes by path: got {dict(+sent)}, want some by fabric"
    for lacking in sides:
        for name, server in sides.items():
            paths.replace_node(lab, server, {MOONCAKE: ""} if name == lacking else {})
        serve(lab, servers)
        _check_ring(servers, f"KVFERRY_PATHS=default,fabric on {lacking}")
    return f"answers are right; bytes by path: {dict(+sent)}, and only the ring with the variable on either side alone"


def without_imex(lab: Any, servers: Any, serve: Serve) -> str:
    """Servers whose GPUs have NVLink, but no IMEX channel, take the ring."""
    for server in servers.prefill, servers.decode:
        paths.replace_node(lab, server, {UCX: "y"})
    summary = serve(lab, servers)
    _check_ring(servers, "has no IMEX channel")
    return f"{summary}, by the ring, and the pair names the missing channel"


def _check_ring(servers: Any, why: str) -> None:
    """Raises unless all bytes have taken the ring, and the pair gives this reason without counting as fallen back."""
    sent = +paths.sent_by(servers.prefill)
    assert set(sent) == {"ring"}, f"bytes by path: got {dict(sent)}, want only the ring"
    found = [path for pair in paths.status_of(servers.prefill)["pairs"] if pair["state"] == "ready" for path in pair["paths"]]
    assert found and all(why in path["unlinked"] and not path.get("fell_back") for path in found), f"got {found}, want {why!r}"
