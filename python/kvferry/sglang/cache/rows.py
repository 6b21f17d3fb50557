"""SGLang's metadata of a request: one row, spread over tensors in ordinary memory.

Prefill's row has the first token, its log-probabilities and so on. It is sent as the room's `value`, with the last chunk.
"""

from __future__ import annotations

import ctypes
from collections.abc import Sequence


class Rows:
    """The rows of all requests of a server."""

    def __init__(self, addresses: Sequence[int], lengths: Sequence[int], items: Sequence[int]) -> None:
        """Takes, for each tensor, its address, its length, and the length of one row, in bytes."""
        self._tensors = [
            (memoryview((ctypes.c_char * length).from_address(address)).cast("B"), item)
            for address, length, item in zip(addresses, lengths, items, strict=True)
        ]
        self.bytes = sum(items)

    def read(self, row: int) -> bytes:
        """Returns the bytes of a row."""
        return b"".join(tensor[row * item : (row + 1) * item] for tensor, item in self._tensors)

    def write(self, row: int, value: bytes) -> None:
        """Sets the bytes of a row."""
        if len(value) != self.bytes:
            raise ValueError(f"metadata of a request: got {len(value)} bytes, want {self.bytes}")
        at = 0
        for tensor, item in self._tensors:
            tensor[row * item : (row + 1) * item] = value[at : at + item]
            at += item
