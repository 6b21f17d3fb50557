"""Tells which of the messages that SGLang's scheduler handles may change the weights."""

from __future__ import annotations

import ast

from ..plugin.source import Source

_SCHEDULER = "sglang.srt.managers.scheduler"

# The updates that the hooks of `updates` follow.
FOLLOWED = frozenset(
    f"{name}ReqInput"
    for name in (
        "UpdateWeightFromDisk", "UpdateWeightsFromTensor", "UpdateWeightsFromDistributed", "UpdateWeightsFromIPC", "PluginWeightUpdate",
        "BeginWeightUpdate", "EndWeightUpdate", "UpdateWeightVersion",
    )
)  # fmt: skip
# How the names of messages begin that only read the weights, set up a group, or free and restore memory.
_HARMLESS = (
    "Get", "List", "CheckWeights", "InitWeightsUpdateGroup", "DestroyWeightsUpdateGroup", "InitWeightsSendGroup", "SendWeights",
    "ReleaseMemoryOccupation", "ResumeMemoryOccupation",
)  # fmt: skip


def may_update(message: str, handler: str) -> bool:
    """Reports whether a message may change the weights. The arguments are the names of its class and of its handler, with its owner."""
    return "weight" in f"{message} {handler}".lower() and not message.startswith(_HARMLESS)


def unknown(source: Source) -> list[str]:
    """Returns a line for each message that may change the weights, and that no hook follows."""
    tables = (call for call in source.calls(_SCHEDULER) if ast.unparse(call.func).endswith("Dispatcher"))
    rows = [row.elts for table in tables for row in ast.walk(table) if isinstance(row, ast.Tuple) and len(row.elts) == 2]
    if not rows:
        return [f"{_SCHEDULER} has no table of messages, so a new kind of update of the weights cannot be found"]
    return [
        f"the message {name}, at {_SCHEDULER}:{message.lineno}, counts as an update of the weights"
        for message, handler in rows
        if (name := ast.unparse(message)) not in FOLLOWED and may_update(name, ast.unparse(handler))
    ]
