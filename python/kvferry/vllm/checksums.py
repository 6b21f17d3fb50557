"""Carries vLLM's own checksums (enable_kv_checksum) in a room's value.

vLLM also puts them into prefill's answer, but a router that contacts both sides at once does not pass that on.
"""

from __future__ import annotations

import logging

from .. import limits

log = logging.getLogger("kvferry")

_HEADER = 4  # bytes that give the length


def pack(checksums: bytes) -> bytes:
    """Returns the value of a room. It leaves out checksums that do not fit; vLLM fails a load that has none."""
    if len(checksums) > (most := limits.VALUE_BYTES - _HEADER):
        log.warning(
            "vLLM's checksums of a prompt: got %d bytes, want at most %d. They reach decode only if the router passes on "
            "prefill's answer. A larger --block-size makes them shorter",
            len(checksums),
            most,
        )
        checksums = b""
    return (len(checksums).to_bytes(_HEADER, "little") + checksums).ljust(limits.VALUE_BYTES, b"\0")


def unpack(value: bytes) -> bytes:
    """Returns the checksums in the value of a room, which may be empty."""
    return value[_HEADER:][: int.from_bytes(value[:_HEADER], "little")]
