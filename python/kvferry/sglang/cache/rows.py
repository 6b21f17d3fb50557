"""SGLang's metadata of a request: one row, spread over tensors in ordinary memory.

Prefill's row has the first token, its log-probabilities and so on. It is sent as the room's `value`, with the last chunk.
Its end is the hidden states from which a draft model starts. Their length depends on the draft, which only one side may have.
"""

from __future__ import annotations

import ctypes
from collections.abc import Sequence


class Rows:
    """The rows of all requests of a server."""

    def __init__(self, addresses: Sequence[int], lengths: Sequence[int], items: Sequence[int], hidden: int) -> None:
        """Takes, for each tensor, its address, its length, and the length of one row, in bytes. hidden: the hidden states' address."""
        tensors = sorted(zip(addresses, lengths, items, strict=True), key=lambda tensor: tensor[0] == hidden)
        self._tensors = [(memoryview((ctypes.c_char * length).from_address(address)).cast("B"), item) for address, length, item in tensors]
        self.bytes = sum(items)
        self.common = self.bytes - tensors[-1][2]  # the bytes that both sides have

    def read(self, row: int) -> bytes:
        """Returns the bytes of a row."""
        return b"".join(tensor[row * item : (row + 1) * item] for tensor, item in self._tensors)

    def write(self, row: int, value: bytes) -> None:
        """Sets the bytes of a row. Hidden states of another length become zeros, which makes only the draft's first guess worse."""
        if len(value) < self.common:
            raise ValueError(f"metadata of a request: got {len(value)} bytes, want at least {self.common}")
        if len(value) != self.bytes:
            value = value[: self.common].ljust(self.bytes, b"\0")
        at = 0
        for tensor, item in self._tensors:
            tensor[row * item : (row + 1) * item] = value[at : at + item]
            at += item
