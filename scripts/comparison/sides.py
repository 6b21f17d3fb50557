"""One process of each library: its pool, and its part of a transfer."""

from __future__ import annotations

import importlib
import itertools
import math
import os
import queue
import time
from collections.abc import Callable
from dataclasses import dataclass
from multiprocessing.connection import Connection
from typing import Any

import numpy as np

import kvferry
from kvferry.client import quiet
from kvferry.device import COMPUTED, Cache, DeviceEngine

from .network import Failure, WrongBytes
from .shapes import Array, Shape

# Word n of prefill's pool is n times this odd number, so all words differ.
_ODD = 0x1E3779B97F4A7C15
_POISON = -1
# The pool is filled and searched in steps of this many words, to need no second pool.
_STEP = 1 << 20


@dataclass(frozen=True)
class Setup:
    decodes: bool
    address: str
    socket: str  # of KVFerry's node
    device: str  # cpu or cuda
    pool_bytes: int


class Side:
    """What all libraries share. pair.py calls the public methods."""

    # The CPU seconds of the current transfer that do not count.
    spun = 0.0

    def __init__(self, setup: Setup, other: Connection) -> None:
        self.setup, self.decodes, self.other = setup, setup.decodes, other
        self.on_gpu, self.gpu, self.words = setup.device == "cuda", 0, setup.pool_bytes // 8
        self.arrays: Any = importlib.import_module("torch") if self.on_gpu else np
        self.pool: Any
        if self.on_gpu:
            self.gpu = self.decodes % self.arrays.cuda.device_count()
            self.arrays.cuda.set_device(self.gpu)
            self.pool = self.arrays.empty(self.words, dtype=self.arrays.int64, device="cuda")
            self.address = self.pool.data_ptr()
        else:
            self.pool = self._allocate()
            self.address = self.pool.ctypes.data
        for at in range(0, self.words, _STEP):
            end = min(at + _STEP, self.words)
            self.pool[at:end] = 0 if self.decodes else self._arange(at, end) * _ODD
        self._settle()

    def use(self, shape: Shape) -> None:
        self.shape = shape

    def choose(self, seed: int, tokens: int) -> None:
        """Draws the pages of the next request. Both sides draw the same ones."""
        s, draw = self.shape, np.random.default_rng(seed)
        self.seed, self.tokens = seed, tokens
        self.source, self.target = (draw.permutation(s.runs)[: tokens // s.run_tokens] for _ in range(2))
        self.pages = ((self.target if self.decodes else self.source)[:, None] * s.run_pages + np.arange(s.run_pages)).ravel()

    def poison(self) -> None:
        self.pool[:] = _POISON
        self._settle()

    def check(self) -> None:
        """Compares every byte of decode's pool after `poison` and a transfer: the request's pages, and all others."""
        s, (cache,) = self.shape, self._views()
        words = s.run_tokens * s.row_bytes // 8
        source, pages = (self.arrays.asarray(numbers, device=self.setup.device) for numbers in (self.source, self.pages))
        first = source[:, None] * words + self._arange(0, words)
        for tensor in range(s.tensors):
            got = cache[tensor][pages]
            for rank in range(s.ranks):
                want = (first + (rank * s.tensors + tensor) * s.runs * words) * _ODD
                if (got[:, :, rank].reshape(first.shape) != want).any():
                    raise WrongBytes(f"tensor {tensor} has wrong bytes from rank {rank}")
            cache[tensor][pages] = _POISON
        if any((self.pool[at : at + _STEP] != _POISON).any() for at in range(0, self.words, _STEP)):
            raise WrongBytes("bytes outside the request have changed")

    def offer(self) -> None:
        """Does what prefill does when it has computed the request."""

    def serve(self) -> None:
        """Does prefill's part of the transfer."""

    def fetch(self) -> tuple[float, float]:
        """Does decode's part. Returns the seconds of the transfer, and the CPU seconds that do not count."""
        began = time.perf_counter()
        self._receive()
        return time.perf_counter() - began, self.spun

    def grant(self) -> None:
        """Tells prefill of decode's pages before the last chunk, if the library needs more than `choose` for that."""

    def push(self) -> float:
        """Sends the last chunk after `grant`. Returns when it began, by CLOCK_MONOTONIC, which all processes share."""
        began = time.monotonic()
        self._send()
        return began

    def arrival(self) -> float:
        """Waits at decode for `push`. Returns when the process knew that all bytes had arrived, by the same clock."""
        raise NotImplementedError

    def _send(self) -> None:
        raise NotImplementedError

    def _receive(self) -> None:
        raise NotImplementedError

    def _allocate(self) -> Array:
        """Returns a pool in host memory."""
        raw = np.empty(self.words + 512, np.int64)
        return raw[-raw.ctypes.data % 4096 // 8 :][: self.words]

    def _arange(self, first: int, end: int) -> Any:
        return self.arrays.arange(first, end, device=self.setup.device)

    def _settle(self) -> None:
        """Waits for the writes to the pool, which a library would otherwise overtake."""
        if self.on_gpu:
            self.arrays.cuda.synchronize()

    def _swap(self, value: Any) -> Any:
        """Exchanges a value with the other side."""
        self.other.send(value)
        return self.other.recv()

    def _views(self) -> Any:
        """Returns the pool by rank, tensor, page, row, head and word."""
        s = self.shape
        ranks, heads = (1, s.ranks) if self.decodes else (s.ranks, 1)
        sizes = ranks, s.tensors, s.runs * s.run_pages, s.page_tokens, heads, s.row_bytes // 8
        return self.pool[: math.prod(sizes)].reshape(sizes)


class KVFerry(Side):
    """KVFerry with caches in ordinary memory or on a GPU, which its nodes do not map."""

    def __init__(self, setup: Setup, other: Connection) -> None:
        super().__init__(setup, other)
        self.engines: list[kvferry.Engine] = []
        self.numbers = itertools.count()
        self.after = COMPUTED if self.on_gpu else None  # as the plugins say, and as the other libraries assume
        self.ended: queue.SimpleQueue[tuple[kvferry.Room, float]] = queue.SimpleQueue()
        end = quiet.end

        def end_and_wake(room: kvferry.Room, complete: Any) -> None:
            end(room, complete)
            self.ended.put((room, time.monotonic()))

        if self.decodes:  # Room.wait polls once a millisecond, which is too coarse for short requests
            quiet.end = end_and_wake

    def use(self, shape: Shape) -> None:
        super().use(shape)
        for engine in self.engines:
            engine.close()
        self._swap(None)
        time.sleep(0.2)  # until the nodes have let go of the memory
        number, views, names = next(self.numbers), self._views(), "kv"[: shape.parts]
        role = "decode" if self.decodes else "prefill"
        components = [kvferry.Component(name, range(shape.layers), shape.ranks, shape.row_bytes, "bf16") for name in names]
        common = {"role": role, "instance": f"{role}{number}", "model": kvferry.Model(f"m{number}", components), "software": "comparison"}
        self.name = f"{role}{number}"
        self.prefill, self.engines = kvferry.Prefill(f"prefill{number}"), []
        self.caches = [self._own(view, len(views)) for view in views]
        for rank, cache in enumerate(self.caches):
            parts = {name: dict(enumerate(cache[at * shape.layers : (at + 1) * shape.layers])) for at, name in enumerate(names)}
            self.engines.append(self._attach(parts, rank, common | {"rank": kvferry.Rank(tp=rank), "size": kvferry.Size(tp=len(views))}))

    def instance(self) -> str:
        return self.name

    def offer(self) -> None:
        self._open()
        self._send()

    def grant(self) -> None:
        if self.decodes:
            self._ask()
            return
        self._open()
        while any(room.state is kvferry.State.OPEN for room in self.rooms):
            time.sleep(0.001)

    def arrival(self) -> float:
        room, ended = self.ended.get()
        if room.state is not kvferry.State.COMPLETE:
            raise Failure(repr(room))
        return ended  # SGLang polls the room's state, so the time to wake this thread does not count

    def _open(self) -> None:
        self.rooms = [engine.open(self.seed, length=self.tokens) for engine in self.engines]

    def _send(self) -> None:
        for engine, room in zip(self.engines, self.rooms, strict=True):
            engine.chunk(room, self.tokens, [kvferry.Pages(self.pages)], last=True, after=self.after)

    def _ask(self) -> None:
        self.engines[0].receive(self.seed, self.prefill, length=self.tokens, pages=[kvferry.Pages(self.pages)], after=self.after)

    def _receive(self) -> None:
        self._ask()
        self.arrival()

    def _own(self, view: Array, ranks: int) -> Array:
        """Returns the memory of one rank."""
        return view

    def _attach(self, parts: dict[str, dict[int, Array]], rank: int, options: dict[str, Any]) -> kvferry.Engine:
        return DeviceEngine.of(self.setup.socket, [Cache.of(name, part, head_low=rank) for name, part in parts.items()], **options)


class MappedKVFerry(KVFerry):
    """KVFerry with caches that its nodes map."""

    def _allocate(self) -> Array:
        pool: Array = kvferry.Region(self.setup.pool_bytes).array((self.words,), np.int64)
        return pool

    def _own(self, view: Array, ranks: int) -> Array:
        if ranks == 1:
            return view
        own: Array = kvferry.Region(view.nbytes).array(view.shape, np.int64)  # ranks may not share a region
        own[:] = view
        return own

    def _attach(self, parts: dict[str, dict[int, Array]], rank: int, options: dict[str, Any]) -> kvferry.Engine:
        tensors = [kvferry.Tensor.of(name, part, head_low=rank) for name, part in parts.items()]
        return kvferry.Engine.attach(self.setup.socket, tensors=tensors, **options)


class NixlRead(Side):
    """Prepares descriptors for the whole pool once, as vLLM does. Only the passive side has a progress thread, which sleeps when idle."""

    operation = "READ"

    def __init__(self, setup: Setup, other: Connection) -> None:
        super().__init__(setup, other)
        from nixl import _api

        make = _api.nixlBind.nixlAgent

        def sleeping(name: str, config: Any) -> Any:
            config.pthrDelay = 100
            return make(name, config)

        _api.nixlBind.nixlAgent = sleeping
        self.active = self.decodes == (self.operation == "READ")
        self.agent = _api.nixl_agent(f"side{self.decodes}", _api.nixl_agent_config(enable_prog_thread=not self.active, backends=[]))
        self.agent.create_backend("UCX", {})
        self.kind = "VRAM" if self.on_gpu else "DRAM"
        self.agent.register_memory([(self.address, setup.pool_bytes, self.gpu, "")], self.kind)
        metadata, *self.far = self._swap((self.agent.get_agent_metadata(), self.address, self.gpu))
        self.peer = self.agent.add_remote_agent(metadata)

    def use(self, shape: Shape) -> None:
        super().use(shape)
        piece = shape.piece_bytes
        pools = (("NIXL_INIT_AGENT", self.address, self.gpu), (self.peer, *self.far)) if self.active else ()
        self.lists = [
            self.agent.prep_xfer_dlist(agent, np.array([[at, piece, gpu, piece, shape.pool_bytes // piece]], np.uint64), self.kind)
            for agent, at, gpu in pools
        ]

    def _receive(self) -> None:
        far, near = self.shape.pieces(self.source, self.target)
        self._move(near, far)

    def _move(self, near: Array, far: Array, notification: bytes = b"") -> None:
        ours, theirs = self.lists
        handle = self.agent.make_prepped_xfer(self.operation, ours, near.astype(np.int32), theirs, far.astype(np.int32), notification)
        state = self.agent.transfer(handle)
        while state == "PROC":
            state = self.agent.check_xfer_state(handle)
        if state != "DONE":
            raise Failure(f"state of the transfer: got {state}, want DONE")
        handle.release()


class NixlWrite(NixlRead):
    """Decode sends its pages to prefill, which writes them and answers."""

    operation = "WRITE"

    def serve(self) -> None:
        self._move(*self.shape.pieces(self.source, self.other.recv()))
        self.other.send(None)

    def arrival(self) -> float:
        self.other.recv()  # to poll during the write would take time from the progress thread, and could double the latency
        notifications = None
        while not notifications:
            notifications = self.agent.get_new_notifs()
        return time.monotonic()

    def _send(self) -> None:
        """Lists the pieces and makes the request only now, as SGLang does for each chunk."""
        self._move(*self.shape.pieces(self.source, self.target), notification=b"done")
        self.other.send(None)

    def _receive(self) -> None:
        self._swap(self.target)


class Mooncake(Side):
    """Decode reads. For `push`, prefill writes and then sends a message, as in SGLang.

    The calls spin until a batch has ended, so they yield the core to other threads, and their CPU time does not count.
    """

    batch = 1024  # pieces
    protocol = "tcp"

    def __init__(self, setup: Setup, other: Connection) -> None:
        super().__init__(setup, other)
        from mooncake.engine import TransferEngine

        self.engine = TransferEngine()
        self._must("initialize", self.engine.initialize(setup.address, "P2PHANDSHAKE", self.protocol, ""))
        self._must("register_memory", self.engine.register_memory(self.address, setup.pool_bytes))
        self.peer, self.far = self._swap((f"{setup.address}:{self.engine.get_rpc_port()}", self.address))

    def arrival(self) -> float:
        self.other.recv()
        return time.monotonic()

    def _send(self) -> None:
        self._move(self.engine.batch_transfer_sync_write, *self.shape.pieces(self.source, self.target))
        self.other.send(None)

    def _receive(self) -> None:
        source, target = self.shape.pieces(self.source, self.target)
        self._move(self.engine.batch_transfer_sync_read, target, source)

    def _move(self, call: Callable[..., int], here: Array, there: Array) -> None:
        piece = self.shape.piece_bytes
        near, far = (here * piece + self.address).tolist(), (there * piece + self.far).tolist()
        began = time.thread_time()
        self._schedule(os.SCHED_IDLE)
        for at in range(0, len(near), self.batch):
            some = near[at : at + self.batch]
            self._must(call.__name__, call(self.peer, some, far[at : at + self.batch], [piece] * len(some)))
        self._schedule(os.SCHED_OTHER)
        self.spun = time.thread_time() - began

    def _schedule(self, policy: int) -> None:
        if not self.on_gpu:  # a GPU's host has cores to spare, and only root may leave SCHED_IDLE
            os.sched_setscheduler(0, policy, os.sched_param(0))

    @staticmethod
    def _must(call: str, status: int) -> None:
        if status:
            raise Failure(f"status of {call}: got {status}, want 0")


class MooncakeByIpc(Mooncake):
    """Mooncake between the GPUs of one host."""

    batch = 1 << 30  # a request is one call, as for NIXL
    protocol = "nvlink_intra"
