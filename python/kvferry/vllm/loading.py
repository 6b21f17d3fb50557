"""Loads the connector for vLLM, which first asks for it while it builds its configuration."""

from __future__ import annotations

import functools
import logging
from typing import Any

from . import host, setup, stops, versions
from .callers import caller

log = logging.getLogger("kvferry")


def connector_class() -> Any:
    """Returns the connector's class. Raises UnsupportedError if this vLLM, or the configuration that it builds, cannot work."""
    found = _loaded()
    from vllm.config import VllmConfig

    # No hook gets the configuration before the model is loaded.
    if (config := caller(VllmConfig)) is not None:
        setup.check(config)
        host.name_server(config)
    return found


@functools.cache
def _loaded() -> Any:
    version = versions.installed()
    _log_with_vllm()
    versions.CONTRACT.check(version).enforce()
    # These imports could fail in a vLLM that the check refuses.
    from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory

    from .connector import KVFerryConnector

    stops.install()
    # MultiConnector passes statistics on under the name of their connector's class, and looks that name up in the registry.
    name = KVFerryConnector.__name__
    if name not in KVConnectorFactory._registry:
        KVConnectorFactory.register_connector(name, __package__, name)
    return KVFerryConnector


def _log_with_vllm() -> None:
    """Routes this package's log to vLLM's handlers, because vLLM configures only its own logger."""
    theirs = logging.getLogger("vllm")
    if not log.handlers and theirs.handlers:
        log.handlers, log.propagate = theirs.handlers, False
        log.setLevel(theirs.level)
