"""The setting for routers that give prefill and decode different forms of a request's media or salt.

With it, a portable hash leaves out the salt and the content of media, and keeps what decides the positions of tokens.
Decode then cannot know which media a cache has, so it must not share that cache with other requests.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping

from .. import codes
from ..room import Cause
from .unsupported import UnsupportedError

NAME = "KVFERRY_TRUST_ROUTER"
# The salt of a hash that leaves the request's salt out. Such a hash shows other salts exactly if the other server lacks the setting.
SALT = "trusted router"

_DIFFERENCE = re.compile(r"the ([a-z ]+) differ between")  # see transfer/hash.go


def is_set(environment: Mapping[str, str] = os.environ) -> bool:
    """Reports whether this server trusts its router. Raises UnsupportedError, so call it while the server starts."""
    given = environment.get(NAME, "")
    if given not in ("", "0", "1"):
        raise UnsupportedError(f"{NAME}: got {given!r}, want 0 or 1")
    return given == "1"


def remedy(cause: Cause, *, is_trusted: bool, tokens_hide_media: bool = False) -> str:
    """Returns a sentence that names the setting if it may cure a failure, or "".

    is_trusted: this server has the setting.
    tokens_hide_media: the compared tokens may have hashes of media in them, as in SGLang.
    """
    found = _DIFFERENCE.search(cause.text) if cause.code == codes.SAME_WEIGHTS else None
    parts = found[1].split(" and the ") if found else []
    if not parts or ("tokens" in parts and not tokens_hide_media):
        return ""
    if not is_trusted:
        return f"If your router changes a request, so that the two servers get other forms of its media or salt, set {NAME}=1 on both"
    if "cache salts" in parts:
        return f"Only one server has {NAME}=1. Set it on both if your router changes a request's media or salt, and otherwise on neither"
    return ""
