"""A table in shared memory in which a worker lists the caches that wait, complete, in its staging pool.

vLLM connects the scheduler with its workers only through steps. The scheduler reads this table without a step and without a lock.
An entry is a hint: the worker checks the cache again when it loads it. A torn or overwritten entry matches no request.
"""

from __future__ import annotations

import hashlib
import mmap
import os
import secrets
from dataclasses import dataclass

from ..limits import ARRIVAL_SLOTS
from ..memory import Region
from .prompt import Prompt

ENTRY_BYTES = 16
TABLE_BYTES = ARRIVAL_SLOTS * ENTRY_BYTES


@dataclass(frozen=True)
class Address:
    """The location of a worker's table."""

    path: str
    name: str  # random, because the path names an unrelated file on another host or in another PID namespace


class Writer:
    """The worker's side of the table."""

    def __init__(self) -> None:
        name = f"kvferry-arrivals-{secrets.token_hex(16)}"
        self._table = Region(TABLE_BYTES, name)
        self.address = Address(f"/proc/{os.getpid()}/fd/{self._table.fd}", name)

    def add(self, room: int, prompt: Prompt) -> None:
        """Lists a cache, replacing any other one in its slot."""
        slot, entry = _entry(room, prompt)
        self._table[slot] = entry

    def remove(self, room: int, prompt: Prompt) -> None:
        """Removes a cache from the table, if it is listed."""
        slot, entry = _entry(room, prompt)
        if self._table[slot] == entry:
            self._table[slot] = bytes(ENTRY_BYTES)


class Reader:
    """The scheduler's side of the table."""

    def __init__(self, address: Address) -> None:
        """Maps a table. Raises OSError if this process cannot reach it."""
        if address.name not in (found := os.readlink(address.path)):
            raise OSError(f"{address.path}: got {found}, want {address.name}")
        with open(address.path, "rb") as file:
            self._table = mmap.mmap(file.fileno(), TABLE_BYTES, access=mmap.ACCESS_READ)

    def has(self, room: int, prompt: Prompt) -> bool:
        """Reports whether the cache of this prompt is listed under this room."""
        slot, entry = _entry(room, prompt)
        return self._table[slot] == entry


def _entry(room: int, prompt: Prompt) -> tuple[slice, bytes]:
    """Returns the position and the content of a cache's entry."""
    begin = room % ARRIVAL_SLOTS * ENTRY_BYTES
    digest = hashlib.blake2b(b"%d %d %b" % (room, prompt.length, prompt.hash), digest_size=ENTRY_BYTES)
    return slice(begin, begin + ENTRY_BYTES), digest.digest()
