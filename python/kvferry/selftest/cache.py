"""The cache of one rank of the selftest."""

from __future__ import annotations

import mmap
from collections.abc import Iterable
from typing import Any

from .. import Engine, Layer, Region, Tensor
from ..device import Cache, DeviceEngine, gpu
from ..device.host_pool import HostPool
from .load import STRIPS, Array, Load


class Memory:
    """The cache of a load, in one piece."""

    def __init__(self, load: Load, role: str, rank: int, device: str, pinned: bool = False) -> None:
        """device: "shared" for memory that the node maps, "cpu", or a GPU. Prefill's cache gets the content of its requests.

        pinned: the GPU's cache lies in host memory, as with HiSparse. Only the CPU then reads and writes it here.
        """
        self.load, self.role, self._device = load, role, device
        self._on_gpu = device.startswith("cuda") and not pinned
        self._pool: HostPool | None = None
        self.bytes: Any
        if self._on_gpu:
            import torch

            spare = torch.empty(load.memory + 2 * mmap.PAGESIZE, dtype=torch.uint8, device=device)  # no other tensor is in its pages
            self.bytes = spare[-spare.data_ptr() % mmap.PAGESIZE :][: load.memory]
        else:
            self.bytes = Region(load.memory) if device == "shared" else mmap.mmap(-1, load.memory, mmap.MAP_PRIVATE)
        if pinned:
            self._pin()
        for array in load.arrays() if role == "prefill" and load.lengths else ():
            self.write(array.offset, self._stored(array, (load.source(array, page, rank) for page in range(load.pages))))

    def attach(self, socket: str, **options: Any) -> Engine:
        load, options = self.load, options | {"role": self.role, "model": self.load.model()}
        arrays = {part: [array for array in load.arrays() if array.part == part] for part in load.parts}
        if self._device != "shared":
            caches = [Cache.of(part.name, {array.layer: self._view(array) for array in some}) for part, some in arrays.items()]
            return DeviceEngine.of(socket, caches, host_pool=self._pool, **options)
        tensors = []
        for part, some in arrays.items():
            layers, page = [Layer(array.layer, self.bytes, array.offset, load.pages) for array in some], some[0].page
            tensors.append(Tensor(part.name, 0, part.heads, load.tokens, page, page // load.tokens, part.head_bytes, layers))
        return Engine.attach(socket, tensors=tensors, **options)

    def read(self, offset: int, length: int) -> bytes | bytearray:
        if not self._on_gpu:
            return bytes(self.bytes[offset : offset + length])
        import torch

        torch.frombuffer(found := bytearray(length), dtype=torch.uint8).copy_(self.bytes[offset : offset + length])
        return found

    def write(self, offset: int, content: bytes) -> None:
        if not self._on_gpu:
            self.bytes[offset : offset + len(content)] = content
            return
        import torch

        self.bytes[offset : offset + len(content)].copy_(torch.frombuffer(bytearray(content), dtype=torch.uint8))

    def clear(self) -> None:
        if self._on_gpu:
            self.bytes.zero_()  # the engine waits for it before it lets a room write
            return
        for array in self.load.arrays():
            self.write(array.offset, bytes(self.load.pages * array.page))

    def works(self) -> bool:
        """Reports whether the GPU still copies and runs a kernel. It overwrites the cache. Raises RuntimeError."""
        self.write(0, b"\1" * self.load.memory)
        self.bytes.add_(1)
        return self.read(0, self.load.memory) == b"\2" * self.load.memory

    def wrong_parts(self, rank: int) -> list[str]:
        """Returns the components that differ from what a prefill rank has sent, also in rows that must stay untouched."""
        wrong = []
        for array in self.load.arrays():
            if self.read(array.offset, self.load.pages * array.page) != self._stored(array, self.load.wanted(array, rank)):
                wrong.append(array.part.name)
        return list(dict.fromkeys(wrong))

    def _pin(self) -> None:
        """Pins the cache as SGLang does its pool, for as long as the process lives."""
        import torch

        whole = torch.frombuffer(self.bytes, dtype=torch.uint8)
        gpu.pin(whole.data_ptr(), len(whole))
        self._pool = HostPool("HiSparse", [whole], self._device)

    def _stored(self, array: Array, pages: Iterable[bytes]) -> bytes:
        return b"".join(self.load.stored(array, self.role, page) for page in pages)

    def _view(self, array: Array) -> Any:
        """Returns an array as `Cache.of` takes it."""
        flat, load, part = self.bytes, self.load, array.part
        if self._pool is not None:
            import torch

            flat = self._pool.on_gpu(torch.frombuffer(flat, dtype=torch.uint8))
        elif not self._on_gpu:
            import numpy

            flat = numpy.frombuffer(flat, numpy.uint8)
        flat = flat[array.offset : array.offset + load.pages * array.page]
        if part.tiled == self.role:
            return flat.reshape(load.pages, STRIPS, part.heads, load.tokens // STRIPS, part.head_bytes).swapaxes(2, 3)
        return flat.reshape(load.pages, load.tokens, part.heads, part.head_bytes)
