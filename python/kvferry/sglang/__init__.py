"""SGLang on KVFerry.

SGLang finds this package by its entry point and calls `activate` in each of its processes. Then

    python -m sglang.launch_server ... --disaggregation-transfer-backend kvferry

moves the KV cache from prefill to decode servers through KVFerry.
"""

from __future__ import annotations

import logging

log = logging.getLogger("kvferry")

# This package hooks SGLang internals, which may change in any version.
TESTED = ("0.5.23",)


def activate() -> None:
    """Adds the transfer backend to SGLang.

    If a plug-in raises, SGLang logs the exception, continues, and rejects `kvferry` as an invalid
    choice. The choice is therefore registered before anything else is imported.
    """
    from sglang.srt.arg_groups import choices

    from .names import BACKEND

    if BACKEND not in choices.DISAGG_TRANSFER_BACKEND_CHOICES:
        choices.add_disagg_transfer_backend_choices([BACKEND])
    from . import hooks

    hooks.register()


def log_version() -> str:
    """Returns SGLang's version, and logs a warning if it is not a tested one."""
    import sglang

    version = str(sglang.__version__)
    if version not in TESTED:
        log.warning("KVFerry was tested with SGLang %s, and this is %s", ", ".join(TESTED), version)
    return version
