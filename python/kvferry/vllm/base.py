"""What both parts of the connector share: vLLM's base classes, the messages between the parts, and the guard of their hooks."""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, TypeVar, cast

from . import features
from .calls import Call, Lack, News
from .setup import Setup

log = logging.getLogger("kvferry")

VLLM = features.verdict()
KVConnectorBase_V1 = VLLM.load("KVConnectorBase_V1")
KVConnectorMetadata = VLLM.load("KVConnectorMetadata")
KVConnectorTransferResults = VLLM.load("KVConnectorTransferResults")
KVConnectorWorkerMetadata = VLLM.load("KVConnectorWorkerMetadata")
SupportsHMA = VLLM.load("SupportsHMA")
KVConnectorHandshakeMetadata = VLLM.load("KVConnectorHandshakeMetadata") if VLLM.has(features.CONTACT) else object

Hook = TypeVar("Hook", bound=Callable[..., Any])


@dataclass
class Step(KVConnectorMetadata):  # type: ignore[misc, valid-type]
    """The workers' calls for one step."""

    calls: list[Call] = field(default_factory=list)
    lack: Lack = Lack.NONE
    number: int = 0
    touches_blocks: bool = True


@dataclass
class Progress(News, KVConnectorWorkerMetadata):  # type: ignore[misc, valid-type]
    """The news of workers, in the form that vLLM collects."""

    def aggregate(self, other: Progress) -> Progress:
        """Merges another report, from any worker."""
        step, answered = min(self.step, other.step), self.answered + other.answered
        return Progress(self.granted + other.granted, other.failed | self.failed, step, self.reset + other.reset, answered)


@dataclass
class Contact(KVConnectorHandshakeMetadata):  # type: ignore[misc, valid-type]
    """The address of a worker's node, in the form that vLLM hands to the scheduler."""

    gossip: str


def guarded(answer: Callable[[], Any]) -> Callable[[Hook], Hook]:
    """Decorates a hook to log exceptions and return a fallback answer that makes vLLM compute locally."""

    def wrap(hook: Hook) -> Hook:
        @functools.wraps(hook)
        def guard(self: Part, *args: Any, **options: Any) -> Any:
            try:
                return hook(self, *args, **options)
            except Exception:
                log.exception("KVFerry's connector for vLLM failed in %s", hook.__name__)
                return answer()

        return cast(Hook, guard)

    return wrap


class Part(KVConnectorBase_V1, SupportsHMA):  # type: ignore[misc, valid-type]
    """The hooks for one kind of process. KVFerryConnector has those of both, and sets these fields."""

    _config: Any  # vLLM's VllmConfig
    _cache: Any  # its KVCacheConfig
    _setup: Setup
    _is_nested: bool  # inside another connector
