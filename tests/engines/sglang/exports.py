"""Exports SGLang's pools on the simulated GPU, and moves requests through them by the direct path or by peer. No server runs.

python -m engines.sglang.exports MODEL [CASE...]
"""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any
from unittest import mock

import torch
from cuda.bindings import driver
from sglang.srt.disaggregation.decode import DecodePreallocQueue
from sglang.srt.disaggregation.prefill import PrefillBootstrapQueue
from sglang.srt.disaggregation.utils import DisaggregationMode
from sglang.srt.mem_cache import kv_vmm_backing
from sglang.srt.mem_cache.memory_pool import MHATokenToKVPool

from kvferry import Pages, Prefill, State

from ..device import direct, paths
from ..device.tests.support import until
from ..processes import free_ports
from .queues import PAGE
from .streams import SOURCE, Cases, OnGpu

RESERVED, BACKED = 1 << 16, 1024  # tokens


class Bump:
    """Takes the place of the allocator that SGLang compiles to hand out its reserved addresses."""

    sfx = ""

    def __init__(self) -> None:
        self.allocator, self._next, self._unit, self._empty = self, 0, 1, torch.empty

    def set_extents(self, extents: list[tuple[int, int]]) -> None:
        self._next = extents[0][0]

    def set_align(self, unit: int) -> None:
        self._unit = unit

    def empty(self, shape: Any, dtype: torch.dtype, device: str) -> torch.Tensor:
        length, here = torch.Size(shape).numel() * dtype.itemsize, torch.device("cuda", torch.cuda.current_device())
        storage = torch._C._construct_storage_from_data_pointer(self._next, here, length)
        self._next += -(-length // self._unit) * self._unit
        return self._empty(0, dtype=dtype, device=device).set_(storage, 0, tuple(shape))


@contextlib.contextmanager
def _without_compiler() -> Iterator[None]:
    with (
        mock.patch.object(kv_vmm_backing, "BumpArenaStub", Bump),
        mock.patch.object(torch.cuda, "MemPool", lambda allocator, **options: allocator),
        mock.patch.object(torch.cuda, "use_mem_pool", lambda bump: mock.patch.object(torch, "empty", bump.empty)),
    ):
        yield


class SizedLate(OnGpu):
    """A server that sizes its pool after the graph capture, so that only the front of each tensor has memory."""

    def make_pool(self, model: Any) -> Any:
        with _without_compiler():
            pool = MHATokenToKVPool(
                size=RESERVED, page_size=PAGE, dtype=torch.float32, device=self.device, enable_memory_saver=False, post_capture_active=True,
                layer_num=model.num_hidden_layers, head_num=model.get_num_kv_heads(1), head_dim=model.head_dim,
            )  # fmt: skip
        pool.finalize_backing(SimpleNamespace(max_total_num_tokens=BACKED))
        return pool

    def exports(self) -> int:
        return direct.exports(self.node().pid)

    def replace_memory(self, asleep: Callable[[], None]) -> None:
        """Gives the pool new memory at the same addresses, as the memory saver does between the calls of a queue."""
        kind = PrefillBootstrapQueue if self.manager.prefill else DecodePreallocQueue
        queue, owner = mock.MagicMock(kv_manager=self.manager), self.pool._post_capture_owner
        kind.release_memory_occupation(queue)
        asleep()
        for spec in owner._specs:
            address, length = owner._arena.base + spec.offset, spec.backed_to
            assert not driver.cuMemUnmap(address, length)[0]
            owner._arena._allocation.map(spec.offset, length, retain_handle=False)
        kind.resume_memory_occupation(queue)


class Exports(Cases):
    """The nodes have only one path."""

    def __init__(self, path: str) -> None:
        self.decode = SizedLate(DisaggregationMode.DECODE, path, 0, overlaps=True)
        self.source = SizedLate(DisaggregationMode.PREFILL, path, free_ports(1)[0], overlaps=True)

    def move(self) -> None:
        sender, receiver, value = self.begin(self.source)
        self.source.compute(torch.cuda.current_stream(), SOURCE, value)
        torch.cuda.synchronize()
        sender.send(SOURCE, [])
        with mock.patch.multiple(self.decode.pool, k_buffer=_front(self.decode.pool.k_buffer), v_buffer=_front(self.decode.pool.v_buffer)):
            self.check(sender, receiver, value)

    def half_mapped(self) -> None:
        """The mapped front goes direct, and the node refuses the first page after it."""
        for server in self.source, self.decode:
            assert server.exports(), f"the cache is not exported: {server.manager.engine._link._attach.attach.ring.unexported}"
        self.move()
        pages = (BACKED + PAGE) // PAGE
        room = self.decode.manager.engine.receive(7, Prefill(), length=PAGE, pages=[Pages([pages])], hash=b"h")
        until(lambda: room.state is State.FAILED)
        assert str(pages) in str(room.cause), room.cause

    def memory_saver(self) -> None:
        """No node holds a pool that sleeps, and afterwards bytes come from the new memory and go to the new memory."""
        for server in self.source, self.decode:
            until(lambda server=server: server.manager.engine.connected)
            server.manager.server_args.enable_memory_saver = True

            def asleep(server: SizedLate = server) -> None:
                assert not server.exports(), "the node holds the memory during sleep"

            server.replace_memory(asleep)
            self.move()


def _front(buffers: list[torch.Tensor]) -> list[torch.Tensor]:
    return [buffer[:BACKED] for buffer in buffers]


CASES = ("memory_saver", "half_mapped")

if __name__ == "__main__":
    torch.cuda.set_device(1)
    cases, names = Exports(sys.argv[1]), sys.argv[2:] or CASES
    for name in names:
        getattr(cases, name)()
    paths.report()
    print("a half mapped pool goes direct, also after sleep")
