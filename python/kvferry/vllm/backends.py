"""Recognizes the answer of a prefill server that has another backend, as during a switch.

Its address must never be dialed: gossip at NIXL's side channel ends the thread that serves NIXL's handshakes.
Routers drop and add fields, so only what a prefill server itself has written counts. Mooncake's prefill writes no answer.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from . import params

# The cause in vllm:kvferry_failures.
CAUSE = "other-backend"

# NIXL names a cache by vLLM's own ID for the request, which ends in a random suffix. KVFerry takes a secret, or the router's ID.
_VLLMS_ID = re.compile(r"-[0-9a-f]{8}\Z")


def other(wish: Any) -> str:
    """Returns the name of the backend whose prefill server has written a request's kv_transfer_params, or "" if it may be KVFerry."""
    if not params.asks_to_receive(wish) or params.remote_media(wish) is not None:
        return ""
    if _is_nixls(wish):
        return "NIXL"
    return "Mori" if _is_moris(wish) else ""


def _is_nixls(wish: Mapping[Any, Any]) -> bool:
    request = wish.get("remote_request_id")
    if not isinstance(request, str) or request == wish.get("transfer_id"):
        return False
    has_expiry = wish.get("remote_blocks_expiry_time") is not None
    return has_expiry or _VLLMS_ID.search(request[-9:]) is not None


def _is_moris(wish: Mapping[Any, Any]) -> bool:
    """Its answer has blocks and two ports, and no ID of a request."""
    return wish.get("remote_request_id") is None and all(map(wish.get, ("remote_block_ids", "remote_handshake_port", "remote_notify_port")))
