"""Attaches a worker's cache in each of the server's roles, and hands the scheduler's calls to them."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal

from ... import identity, limits
from ...client import AttachError, Engine
from ...description import Model, Rank, Size
from ...device import DeviceEngine
from ...device.cache import device
from .. import setup, versions
from ..cache import coverage, layout
from ..cache.tables import Tables
from ..calls import Abort, Call, Decline, Drop, Expect, Open, Receive, Send
from ..params import instance_of
from ..stats import Numbers
from .decode import Receiver
from .prefill import Sender

log = logging.getLogger("kvferry")

Role = Literal["prefill", "decode"]


class Worker:
    """One worker of a server."""

    def __init__(self, config: Any, settings: setup.Setup, tensors: Mapping[str, Any], cache: Any, rank: Rank) -> None:
        """Attaches the worker's cache to the server's node. On an error, the server fails to start.

        config: VllmConfig.
        tensors: by the names of layers.
        cache: vLLM's KVCacheConfig.
        """
        if "KVFERRY_STAGING_TOKENS" in os.environ:
            log.warning("KVFERRY_STAGING_TOKENS has no effect: a cache stays in vLLM's blocks until decode has it")
        self.numbers = Numbers()
        self._config, self._setup, self._rank = config, settings, rank
        model, parallel = config.model_config, config.parallel_config
        self._size = Size(pp=parallel.pipeline_parallel_size, tp=parallel.tensor_parallel_size)
        layers = config.compilation_config.static_forward_context
        whole = layout.Whole(model.get_total_num_hidden_layers(), model.get_total_num_kv_heads(), self._size)
        groups = [layout.Group(group.layer_names, window) for group, window in zip(cache.transfer_groups, settings.windows, strict=True)]
        kept = self._kept() if None in settings.windows else None
        found = layout.describe(tensors, layers, groups, cache.num_blocks, settings.block_tokens, whole, rank.tp, kept)
        coverage.check(found.block_bytes, coverage.listed(cache), tensors, layers)
        name, facts = identity.model_name(model.served_model_name, model.model), {**identity.facts(model.hf_text_config), **found.facts}
        self._model, self._caches = Model(name, found.components, model.revision or "", facts), found.caches
        # RDMA cards would keep the memory that sleep replaces. To attach anew would cost the pairs at each sleep.
        self._is_replaceable = model.enable_sleep_mode
        self._is_attached = True
        tables = Tables(settings.block_tokens, found.pages, found.windows)
        self.sender = Sender(self._attach("prefill"), tables, self.numbers, settings.prefill_limit) if settings.sends else None
        self.receiver = Receiver(self._attach("decode"), tables, self.numbers, settings, rank == Rank()) if settings.receives else None
        self._acts: dict[type, Callable[[Any], None]] = {}
        if sender := self.sender:
            self._acts |= {Open: sender.open, Send: sender.send, Abort: sender.abort}
        if receiver := self.receiver:
            self._acts |= {Expect: receiver.expect, Receive: receiver.receive, Drop: receiver.drop, Decline: receiver.decline}

    def _kept(self) -> layout.Kept:
        """Returns how vLLM keeps the state of the model."""
        from vllm.model_executor.layers.mamba.mamba_utils import is_conv_state_dim_first

        text = self._config.model_config.hf_text_config
        groups = next((getattr(text, name) for name in ("mamba_n_groups", "n_groups", "mamba_ngroups") if hasattr(text, name)), 0)
        return layout.Kept(self._size, self._rank.tp, groups, not is_conv_state_dim_first())

    def _attach(self, role: Role) -> Engine:
        """Attaches one role. A server with both is two instances, and requests name only the one for prefill."""
        both = self._setup.sends and self._setup.receives
        return DeviceEngine.of(
            setup.node_socket(self._config),
            self._caches,
            model=self._model,
            replaceable=self._is_replaceable,
            role=role,
            instance=instance_of(f"{self._setup.instance}.decode") if both and role == "decode" else self._setup.instance,
            software=f"vllm {versions.installed()}",
            rank=self._rank,
            size=self._size,
            hashes=True,
            both_roles=both,
        )

    def execute(self, calls: Sequence[Call]) -> None:
        """Executes calls. A failed call is logged and does not affect the others."""
        for call in calls:
            try:
                self._acts[type(call)](call)
            except Exception:
                log.exception("failed to execute %s", call)

    def release(self) -> None:
        """Lets go of a cache that may be exported, before vLLM takes its memory away. No room is open by then."""
        if self._is_attached and not self._is_replaceable and device(self._caches[0].sample) is not None:
            self._is_attached = False
            self.close()
            for engine in self._engines():
                engine._link.ended.wait(limits.DETACH_SECONDS)

    def restore(self) -> None:
        """Attaches again after `release`. Raises AttachError."""
        if self._is_attached:
            return
        if self.sender:
            self.sender.engine = self._attach_again("prefill")
        if self.receiver:
            self.receiver.engine = self._attach_again("decode")
        self._is_attached = True

    def _attach_again(self, role: Role) -> Engine:
        """Attaches as soon as the node has ended the earlier attachment, until which it refuses the rank."""
        until = time.monotonic() + limits.DETACH_SECONDS
        while True:
            try:
                return self._attach(role)
            except AttachError:
                if time.monotonic() >= until:
                    raise
            time.sleep(limits.RETRY_SECONDS)

    def close(self) -> None:
        """Ends the attachments."""
        for engine in self._engines():
            engine.close()

    def _engines(self) -> list[Engine]:
        return [part.engine for part in (self.sender, self.receiver) if part]
