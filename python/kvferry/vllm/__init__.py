"""vLLM on KVFerry.

    vllm serve ... --kv-transfer-config '{"kv_connector": "KVFerryConnector", "kv_connector_module_path": "kvferry.vllm",
        "kv_role": "kv_producer", "kv_load_failure_policy": "recompute"}'

moves the KV cache from prefill to decode servers through KVFerry. vLLM imports this module and takes the class from it.
"""

from __future__ import annotations

from typing import Any


def __getattr__(name: str) -> Any:
    """Imports the connector lazily, because it needs vLLM.

    Dynamo accepts only connector names that it knows, so the class is also available as NixlConnector.
    """
    if name in ("KVFerryConnector", "NixlConnector"):
        from .loading import connector_class

        return connector_class()
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
