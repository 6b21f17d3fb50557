"""The classes of SGLang that every server's backend is built on, wherever this version has them."""

from __future__ import annotations

from typing import Any

from . import features

BaseKVBootstrapServer: Any = features.verdict().load("BaseKVBootstrapServer")
BaseKVManager: Any = features.verdict().load("BaseKVManager")
BaseKVReceiver: Any = features.verdict().load("BaseKVReceiver")
BaseKVSender: Any = features.verdict().load("BaseKVSender")
DisaggregationMode: Any = features.verdict().load("DisaggregationMode")
KVPoll: Any = features.verdict().load("KVPoll")
KVTransferMetric: Any = features.verdict().load("KVTransferMetric")
NetworkAddress: Any = features.verdict().load("NetworkAddress")
