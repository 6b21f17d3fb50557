"""Asks vLLM what its models for AMD ask before they choose their kernels."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from vllm.config import KVTransferConfig
from vllm.distributed.kv_transfer.kv_connector import utils

_KVFERRY = {"kv_connector": "KVFerryConnector", "kv_connector_module_path": "kvferry.vllm"}
_MOONCAKE = {"kv_connector": "MooncakeConnector"}


def obeyed() -> None:
    """With each value of canonical_kv, vLLM trusts KVFerry's loads just if it trusts MooncakeConnector's, also inside MultiConnector."""
    for extra in ({"canonical_kv": True}, {"canonical_kv": False}, {"canonical_kv": "true"}, {}):
        want = extra.get("canonical_kv") is not True
        for named in (_MOONCAKE, _KVFERRY, _KVFERRY | {"kv_connector": "NixlConnector"}):
            alone = named | {"kv_role": "kv_consumer", "kv_connector_extra_config": extra}
            nested = {"kv_connector": "MultiConnector", "kv_role": "kv_consumer", "kv_connector_extra_config": {"connectors": [alone]}}
            for fields in (alone, nested):
                got = _may_load_foreign_bytes(fields)
                assert got == want, f"whether {fields} may load foreign bytes: got {got}, want {want}"


def _may_load_foreign_bytes(fields: dict[str, Any]) -> bool:
    return bool(utils.kv_connector_may_load_foreign_kv(SimpleNamespace(kv_transfer_config=KVTransferConfig(**fields))))
