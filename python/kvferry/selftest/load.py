"""The caches and the requests of the selftest. Both sides compute them alike."""

from __future__ import annotations

import functools
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

from .. import Component, Model

STRIPS = 2  # of a page that is stored in tiles
_PERIOD = 1_000_003  # bytes after which prefill's content repeats. It is a prime, so no two pages are equal


@dataclass(frozen=True)
class Part:
    """A component of the cache."""

    name: str
    heads: int
    head_bytes: int
    # The role that stores a page in tiles, by strip, head, row and byte. The other stores it plainly, so that errors cannot cancel.
    tiled: str = ""


class Array(NamedTuple):
    """One layer of a component."""

    part: Part
    layer: int
    offset: int  # in the cache
    page: int  # bytes


class Request(NamedTuple):
    """A request, and its pages on the two sides."""

    length: int
    prefill: list[int]
    decode: list[int]


@dataclass(frozen=True)
class Load:
    """The shape of a cache, and requests that are open at the same time."""

    parts: tuple[Part, ...]
    layers: int
    pages: int
    tokens: int  # of a page
    lengths: tuple[int, ...]  # of the requests

    def arrays(self) -> Iterator[Array]:
        offset = 0
        for part in self.parts:
            page = self.tokens * part.heads * part.head_bytes
            for layer in range(self.layers):
                yield Array(part, layer, offset, page)
                offset += self.pages * page

    @property
    def memory(self) -> int:
        return sum(self.pages * array.page for array in self.arrays())

    def model(self) -> Model:
        return Model("selftest", [Component(part.name, range(self.layers), part.heads, part.head_bytes, "uint8") for part in self.parts])

    def requests(self) -> list[Request]:
        rng, found = random.Random(1), []
        sources, targets = (iter(rng.sample(range(self.pages), self.pages)) for _ in range(2))
        for length in self.lengths:
            pages = range(-(-length // self.tokens))
            found.append(Request(length, [next(sources) for _ in pages], [next(targets) for _ in pages]))
        return found

    def source(self, array: Array, page: int, rank: int) -> bytes:
        """Returns a page of a prefill rank, by row, head and byte."""
        at = (array.offset + page * array.page + rank * _PERIOD // 61) % _PERIOD
        return _block()[at : at + array.page]

    def wanted(self, array: Array, rank: int) -> Iterator[bytes]:
        """Yields decode's pages after the requests have come from a prefill rank. All other rows stay zero."""
        row, origins = array.page // self.tokens, {}
        for request in self.requests():
            for at, (target, source) in enumerate(zip(request.decode, request.prefill, strict=True)):
                origins[target] = source, min(self.tokens, request.length - at * self.tokens)
        for page in range(self.pages):
            source, rows = origins.get(page, (0, 0))
            yield self.source(array, source, rank)[: rows * row].ljust(array.page, b"\0")

    def stored(self, array: Array, role: str, page: bytes) -> bytes:
        """Returns the bytes of a page in the order in which a role stores them."""
        if array.part.tiled != role:
            return page
        heads, size, rows = array.part.heads, array.part.head_bytes, self.tokens // STRIPS
        starts = [((strip * rows + row) * heads + head) * size for strip in range(STRIPS) for head in range(heads) for row in range(rows)]
        return b"".join(page[start : start + size] for start in starts)


@functools.cache
def _block() -> bytes:
    return 2 * random.Random(2).randbytes(_PERIOD)


# The kernel moves words of 16, 4 or 1 bytes: the widest that divide a page. Pages of the first part are large enough to go direct.
_PLAIN = Part("words_of_16", 4, 256), Part("words_of_4", 3, 12), Part("words_of_1", 3, 7)
_VIEWS = tuple(replace(part, name=f"{role}_view_of_{part.name}", tiled=role) for role in ("prefill", "decode") for part in _PLAIN)
_CHECK = Load(_PLAIN, layers=2, pages=32, tokens=6, lengths=(12, 1, 5, 7, 17, 24))
# Eight requests of 64 MiB keep a card of 400 Gb/s busy for 10 ms, which is several times what the ranks need to open the next ones.
_SPEED = Load((Part("k", 8, 256), Part("v", 8, 256)), layers=8, pages=1024, tokens=16, lengths=(2048,) * 8)

LOADS = {
    "check": _CHECK,
    "views": replace(_CHECK, parts=_PLAIN + _VIEWS, layers=1, lengths=(1, 10, 17)),  # a cache with views cannot go direct
    "one-room": replace(_CHECK, lengths=(24,)),
    "speed": _SPEED,
    "speed-on-cpu": replace(_SPEED, layers=2),
}


def idle(most: int) -> Load:
    """Returns a load without requests that fills some bytes. It has the 160 arrays of Llama-70B in SGLang."""
    one = replace(_SPEED, layers=80, pages=1, lengths=())
    return replace(one, pages=max(1, most // one.memory))
