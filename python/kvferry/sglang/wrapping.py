"""Applies hooks through SGLang's registry, and checks that they are in place."""

from __future__ import annotations

import pkgutil
from collections.abc import Callable, Mapping
from typing import Any

from ..plugin.unsupported import UnsupportedError
from . import features

Hook = Callable[..., Any]


def apply(hooks: Mapping[str, Hook]) -> None:
    """Wraps each target in its hook. Raises UnsupportedError if one fails, which SGLang itself would only log."""
    verdict, unhooked = features.verdict(), {}
    registry = verdict.load("HookRegistry")
    for target, hook in hooks.items():
        # SGLang applies the hooks of a target only once, and has applied those of other plug-ins. A name with a colon,
        # which Python resolves to the same function, counts as another target.
        module, (owner, _, name) = verdict.locate(target).removesuffix(f".{target}"), target.rpartition(".")
        registry.register(f"{module}:{owner}.{name}", hook, verdict.load("HookType").AROUND)
        unhooked[f"{module}:{target}"] = pkgutil.resolve_name(f"{module}:{target}")
    registry.apply_hooks()
    if failed := [target for target, function in unhooked.items() if pkgutil.resolve_name(target) is function]:
        raise UnsupportedError(f"SGLang did not apply KVFerry's hooks to {', '.join(failed)}: its log has the reason")
