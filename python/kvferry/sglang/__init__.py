"""SGLang on KVFerry.

SGLang finds this package by its entry point and calls `activate` in each of its processes. Then

    python -m sglang.launch_server ... --disaggregation-transfer-backend kvferry

moves the KV cache from prefill to decode servers through KVFerry.
"""

from __future__ import annotations


def activate() -> None:
    """Adds the transfer backend to SGLang.

    If a plug-in raises, SGLang logs the exception, continues, and rejects `kvferry` as an invalid choice.
    """
    from . import features, startup

    try:
        startup.register()
    except Exception:
        features.verdict().enforce()  # names what this SGLang lacks
        raise
