"""The worker part of the connector: attaches the cache and executes the scheduler's calls."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal

from .. import identity
from ..client import Engine
from ..description import Model, Rank, Size
from ..staging import Pool
from ..unsupported import UnsupportedError
from . import coverage, inline, layout, setup, versions
from .layout import number
from .params import instance_of
from .receiver import Receiver
from .scheduler import Setup
from .sender import Sender
from .stage import Stage
from .stats import Numbers
from .steps import Call, Chunk, Decline, Drop, Open, Receive, Release, Reset
from .tables import Tables

log = logging.getLogger("kvferry")


class Worker:
    """One worker of a server."""

    sender: Sender | None = None
    receiver: Receiver | None = None
    slots = 0  # state slots per staging pool
    support: inline.Support | None = None

    def __init__(self, config: Any, setup: Setup) -> None:
        self.numbers = Numbers()
        self._config, self._setup = config, setup
        self._engines: list[Stage] = []
        self._idle = False
        self._unloaded: dict[str, Receive] = {}  # inline loads of this step that have not succeeded, by request

    def attach(self, tensors: Mapping[str, Any], cache: Any, rank: Rank, exclusive: bool) -> None:
        """Attaches this worker's cache to the server's node. On an error, the server fails to start.

        tensors: by the names of layers.
        cache: vLLM's KVCacheConfig.
        exclusive: KVFerry is the only connector, and moves all cache groups.
        """
        groups, blocks = [group.layer_names for group in cache.transfer_groups], cache.num_blocks
        config, parallel = self._config.model_config, self._config.parallel_config
        size = Size(pp=parallel.pipeline_parallel_size, tp=parallel.tensor_parallel_size)
        layers = self._config.compilation_config.static_forward_context
        whole = layout.Whole(config.get_total_num_hidden_layers(), config.get_total_num_kv_heads(), size)
        kept = self._kept(size, rank.tp) if self._setup.has_state else None
        found = layout.describe(tensors, layers, groups, blocks, whole, rank.tp, kept)
        coverage.check(found.block_bytes, coverage.listed(cache), tensors, layers)
        if not any(window is not None for window in found.windows):
            raise UnsupportedError("KVFerry does not yet support models whose layers all have state")
        name = identity.model_name(config.served_model_name, config.model)
        model = Model(name, found.components, config.revision or "", {**identity.facts(config.hf_text_config), **found.facts})
        socket, version = setup.node_socket(self._config), versions.installed()

        def attached(role: Literal["prefill", "decode"]) -> tuple[Stage, Tables, Numbers]:
            """Attaches one role with its own pool, because a memory region belongs to one engine."""
            # A server with both roles attaches as two engines. Requests name only the prefill engine.
            both = self._setup.sends and role == "decode"
            instance = instance_of(f"{self._setup.instance}.decode") if both else self._setup.instance
            tokens = self._setup.staging_blocks * self._setup.block_tokens
            pool = Pool(found.caches, model, longest=min(tokens, config.max_model_len), tokens=tokens)
            engine = Engine.attach(
                socket,
                role=role,
                instance=instance,
                model=model,
                tensors=pool.tensors,
                software=f"vllm {version}",
                rank=rank,
                size=size,
                hashes=True,
                offers=True,
            )
            # State slots are scarce, so none are used for offers.
            early = found.pages * self._setup.early_blocks if role == "decode" and not pool.slots else 0
            stage = Stage(engine, pool, early, self._setup.limit)
            self._engines.append(stage)
            self.slots = pool.slots
            return stage, Tables(pool.page_tokens, found.pages, found.windows, blocks), self.numbers

        if self._setup.sends:
            self.sender = Sender(*attached("prefill"))
        if self._setup.receives:
            stage, tables, numbers = attached("decode")
            self.receiver = Receiver(stage, tables, numbers)
            if reason := inline.obstacle(self._config, version, found.windows, exclusive):
                log.info("all caches are loaded in the background: %s", reason)
            else:
                self.support = inline.Support(stage.arrivals.address, found.pages * stage.page_bytes)

    def _kept(self, size: Size, tp: int) -> layout.Kept:
        """Returns how vLLM keeps the state of the model."""
        from vllm.model_executor.layers.mamba.mamba_utils import is_conv_state_dim_first

        text = self._config.model_config.hf_text_config
        groups = next((getattr(text, name) for name in ("mamba_n_groups", "n_groups", "mamba_ngroups") if hasattr(text, name)), 0)
        return layout.Kept(size, tp, groups, not is_conv_state_dim_first())

    def begin(self, calls: Sequence[Call], idle: bool) -> None:
        """Does what the scheduler has decided for the step that begins. idle: no token is computed in it."""
        # This comes first, so that the loads count as failed if anything below raises.
        self._unloaded = {call.request: call for call in calls if isinstance(call, Receive) and call.inline}
        self._idle = idle and not self._setup.in_step
        self.execute(calls)
        if self.sender:
            self.sender.begin([call for call in calls if isinstance(call, Chunk)])

    def execute(self, calls: Sequence[Call]) -> None:
        """Executes the calls other than chunks. They need no step, unless they load inline."""
        if sender := self.sender:
            self._act(calls, {Open: sender.open, Drop: sender.drop, Release: sender.release, Reset: sender.reset})
        if receiver := self.receiver:
            self._act(calls, {Receive: self._receive, Drop: receiver.drop, Decline: receiver.decline, Reset: receiver.reset})

    def _receive(self, call: Receive) -> None:
        assert self.receiver is not None
        if not call.inline:
            self.receiver.receive(call)
        elif self.receiver.load(call):
            del self._unloaded[call.request]

    def invalid_blocks(self) -> set[int]:
        """Returns the blocks of the inline loads that have failed since the last call."""
        failed, self._unloaded = self._unloaded, {}
        return {block for call in failed.values() for group in call.blocks for block in group}

    def end(self) -> None:
        """Copies what was computed in the step that ends."""
        if self.sender:
            self.sender.end()

    def save(self, layer: str) -> None:
        """Starts copying a layer that has just been computed."""
        if self.sender:
            self.sender.save(number(layer))

    def finished(self) -> tuple[set[str], set[str]]:
        """Returns the requests whose loads have ended since the last call, and the subset that failed."""
        idle, self._idle = self._idle, False
        return self.receiver.finished(idle) if self.receiver else (set(), set())

    def granted(self) -> list[str]:
        """Returns the requests at prefill for which decode has given pages since the last call."""
        return self.sender.granted() if self.sender else []

    def ended(self) -> tuple[list[str], list[str]]:
        """Returns the requests whose staging pages are free since the last call, at prefill and at decode."""
        return self.sender.ended() if self.sender else [], self.receiver.ended() if self.receiver else []

    def _act(self, calls: Sequence[Call], acts: Mapping[type, Callable[[Any], None]]) -> None:
        """Executes calls. A failed call is logged and does not affect the others."""
        for call in calls:
            if act := acts.get(type(call)):
                try:
                    act(call)
                except Exception:
                    log.exception("failed to execute %s", call)

    def close(self) -> None:
        """Ends the attachments."""
        for engine in self._engines:
            engine.close()
