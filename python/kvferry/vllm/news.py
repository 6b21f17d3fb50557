"""What `python -m kvferry.compatibility` holds a vLLM against, to show what is new in it."""

from __future__ import annotations

import ast

from ..plugin.gaps import Counterpart
from ..plugin.source import Source
from .scheduler.updates import CHANGE_WEIGHTS, KEEP_WEIGHTS

_CONNECTORS = "vllm.distributed.kv_transfer.kv_connector.v1"

CONNECTOR = Counterpart(
    ours=("kvferry.vllm.connector", "KVFerryConnector"),
    base=(f"{_CONNECTORS}.base", "KVConnectorBase_V1"),
    theirs=[(f"{_CONNECTORS}.nixl.connector", "NixlPullConnector"), (f"{_CONNECTORS}.mooncake.mooncake_connector", "MooncakeConnector")],
    callers=["vllm.v1.core.sched", "vllm.v1.engine.core", "vllm.v1.worker.gpu.kv_connector", "vllm.distributed.kv_transfer.kv_checksum"],
    variables=r"connector|_connector|kv_connector|get_kv_transfer_group\(\)",
    left_out={
        "_cache_hit_source": "the hook get_external_cache_hit_sources names the source",
        **dict.fromkeys(
            ("supports_checkpoint", "checkpoint_prepare", "checkpoint_restore"), "vLLM refuses process checkpoints with KVFerry"
        ),
        "get_block_ids_with_load_errors": "a load fails as a whole",
        "get_finished_count": "every worker reports, as by default",
        "has_unordered_loads": "only decode loads, as by default",
        "set_host_xfer_buffer_ops": "the ring has its own copies",
        "supports_sleep_mode": "sleep works, as by default",
    },
)


def unknown_calls(source: Source) -> list[str]:
    """Returns a line for each method that vLLM calls on its workers, if the connector does not know whether it changes the weights."""
    found = {}
    for module in source.modules("vllm", containing="collective_rpc"):
        for call in source.calls(module):
            if not (function := ast.unparse(call.func)).endswith(("collective_rpc", "collective_rpc_async")):
                continue
            # The connector sees only the calls that pass through the engine core. Executors make many others, mostly at the start.
            is_seen = "executor" not in f"{module}.{function}" and not module.startswith("vllm.benchmarks")
            for given in (*call.args[:1], *(one.value for one in call.keywords if one.arg == "method")):
                name = str(given.value) if isinstance(given, ast.Constant) else ""
                if name and name not in KEEP_WEIGHTS | CHANGE_WEIGHTS and (is_seen or "weight" in name):
                    effect = "counts as an update of the weights" if is_seen else "is not seen, and may update the weights"
                    found[name] = f"the call of {name} on the workers, at {module}:{call.lineno}, {effect}"
    return list(found.values())
