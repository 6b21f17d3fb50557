"""SGLang's late allocation policies, with which decode reserves a request's pages only when prefill gives a signal.

They differ only in when SGLang gives that. Prefill's signal is `Engine.begin`, and decode waits for it in `Engine.watch`.
"""

from __future__ import annotations

from typing import Any

from ..plugin.unsupported import UnsupportedError
from . import features

FLAG = "--disaggregation-decode-allocation-policy"
_EARLY = "early"


def policy_of(arguments: Any) -> str:
    """Returns a server's late policy, or ""."""
    policy: str = getattr(arguments, "disaggregation_decode_allocation_policy", _EARLY)
    return "" if policy == _EARLY else policy


def check_flags(given: Any) -> None:
    """Raises UnsupportedError if a late policy cannot work with this SGLang, or with the other flags."""
    policy, verdict = policy_of(given), features.verdict()
    if not policy:
        return
    verdict.require(features.LATE, f"{FLAG} {policy}")
    if not verdict.takes(features.LATE_PAGES):
        raise UnsupportedError(f"{FLAG}: got {policy} with SGLang {features.installed()}, want {_EARLY}, or SGLang 1.0.2")
    if given.disaggregation_enable_kv_checksum:
        raise UnsupportedError(
            f"{FLAG}: got {policy} with --disaggregation-enable-kv-checksum, want only one of them: "
            "prefill would have to know decode's prefix before its last chunk"
        )


def check_states(state_types: Any) -> None:
    """Raises ValueError for a cache that SGLang cannot reserve late. SGLang checks that only for its own backends."""
    features.verdict().load("check_deferred_allocation_state_types")(state_types)
