"""The hash function for weights and prompts: BLAKE2b, or SHA-256 in a Python that refuses BLAKE2b in FIPS mode."""

from __future__ import annotations

import hashlib


class Digest:
    """Hashes a stream of bytes to a value of a given size, which is at most 32 bytes."""

    def __init__(self, size: int, start: bytes = b"") -> None:
        self._size, self._state = size, _blake2b(size) or hashlib.sha256()
        self.update = self._state.update  # appends to the stream
        self.update(start)

    def value(self) -> bytes:
        """Returns the hash of the stream so far."""
        return self._state.digest()[: self._size]


def facts() -> dict[str, str]:
    """Returns a fact if this server hashes with SHA-256, so that a pair with another function is refused for that reason.

    A server with BLAKE2b states none, because it must pair with the last release.
    """
    has_blake2b = _blake2b(1) is not None
    return {} if has_blake2b else {"hash function": "SHA-256, because Python refuses BLAKE2b, as in FIPS mode"}


def _blake2b(size: int) -> hashlib.blake2b | None:
    """Returns None if this Python lacks the function, lacks its parameter for the size, or refuses to run it."""
    try:
        return hashlib.blake2b(digest_size=size, usedforsecurity=False)
    except (AttributeError, TypeError, ValueError):
        return None
