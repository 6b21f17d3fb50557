"""The cache contents and requests of the selftest."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass

from .. import Component, Model

COMPONENTS = ("k", "v")


@dataclass(frozen=True)
class Request:
    """A request, and where its tokens are on the two sides."""

    number: int
    length: int
    prefill: list[int]  # pages
    decode: list[int]


@dataclass(frozen=True)
class Load:
    """The cache shape, which is the same on both sides, and the requests."""

    rooms: int
    shortest: int  # tokens of a request
    longest: int
    pages: int
    tokens: int  # of a page
    layers: int
    heads: int
    head_bytes: int
    rounds: int = 1  # of all requests; only the last is timed

    @property
    def row(self) -> int:
        return self.heads * self.head_bytes

    @property
    def page(self) -> int:
        return self.tokens * self.row

    @property
    def tensor(self) -> int:
        """Returns the bytes of a component of a layer."""
        return self.pages * self.page

    @property
    def memory(self) -> int:
        return len(COMPONENTS) * self.layers * self.tensor

    def model(self) -> Model:
        return Model("selftest", [Component(name, range(self.layers), self.heads, self.head_bytes, "uint8") for name in COMPONENTS])

    def source(self) -> bytes:
        """Returns the content of prefill's cache: one random block, repeated. The block size is not a multiple of the row size."""
        block = random.Random(2).randbytes(1_000_003)
        return (block * (self.memory // len(block) + 1))[: self.memory]

    def requests(self) -> Iterator[Request]:
        """Yields the requests, which are the same on both sides."""
        rng = random.Random(1)
        free = list(range(1, self.pages))
        rng.shuffle(free)
        for number in range(1, self.rooms + 1):
            length = rng.randint(self.shortest, self.longest)
            pages = -(-length // self.tokens)
            taken, free = free[:pages], free[pages:]
            yield Request(number, length, rng.sample(range(self.pages), pages), taken)

    def wrong_rows(self, got: bytes) -> int:
        """Counts the wrong rows in decode's cache, including rows that must remain untouched."""
        source, want, row = self.source(), bytearray(self.memory), self.row
        for r in self.requests():
            for tensor in range(0, self.memory, self.tensor):
                for i, (target, origin) in enumerate(zip(r.decode, r.prefill, strict=True)):
                    length = min(self.tokens, r.length - i * self.tokens) * row
                    to, at = tensor + target * self.page, tensor + origin * self.page
                    want[to : to + length] = source[at : at + length]
        if got == want:
            return 0
        return sum(got[at : at + row] != want[at : at + row] for at in range(0, self.memory, row))


# Small and uneven: 24 requests of up to two pages.
CHECK = Load(rooms=24, shortest=1, longest=32, pages=64, tokens=16, layers=4, heads=2, head_bytes=128)
# Large and even: 16 requests of 16 MiB each. The first round pays for the page faults of new mappings.
SPEED = Load(rooms=16, shortest=512, longest=512, pages=520, tokens=16, layers=8, heads=8, head_bytes=256, rounds=2)
LOADS = {"check": CHECK, "speed": SPEED}
