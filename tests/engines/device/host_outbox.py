"""Tests servers of one host, whose caches pass through an outbox in host memory."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from .paths import status_of

# A server with this variable stands for one on another host.
REMOTE = {"KVFERRY_PROVIDERS": "tcp"}
# Prefill makes an outbox during one round of requests, and decode maps it during another.
ROUNDS = 8
TAG_BYTES = 4096


def partners(serve: Callable[[Any], str], ranks: int, local: Sequence[Any], remote: Sequence[Any] = ()) -> str:
    """Checks that only the local decode servers read the outboxes of a prefill server. serve: checks some answers of one of them."""
    for decode in local:
        for _ in range(ROUNDS):
            is_mapped = len(_outboxes(decode)) == ranks
            summary = serve(decode)
            if is_mapped:
                break
        outboxes = _outboxes(decode)
        assert len(outboxes) == ranks, f"{decode.process.name} maps {len(outboxes)} outboxes, want {ranks}"
        assert all(file.read_bytes()[:-TAG_BYTES].strip(b"\0") for file in outboxes), "an outbox has not been used"
        assert _ways(decode) == {("shm", "ring", True)}, status_of(decode)["pairs"]
    for decode in remote:
        serve(decode)
        assert not _outboxes(decode) and _ways(decode) == {("tcp", "ring", False)}, status_of(decode)["pairs"]
    return f"{summary}; {len(local)} local decode servers read the outboxes of {ranks} ranks, and {len(remote)} remote ones map none"


def _ways(server: Any) -> set[tuple[str, str, bool]]:
    """Returns the ways of the pairs that have moved a cache."""
    paths = [path for pair in status_of(server)["pairs"] if pair["complete"] for path in pair.get("paths", ())]
    return {(path["provider"], path["path"], path.get("host_outbox", False)) for path in paths}


def _outboxes(server: Any) -> list[Path]:
    """Returns a file for each outbox that a server maps."""
    found = {}
    for process in server.process.members():
        with contextlib.suppress(OSError):  # it has ended meanwhile
            for file in Path(f"/proc/{process}/map_files").iterdir():
                with contextlib.suppress(OSError):  # it was unmapped meanwhile
                    if "kvferry-outbox" in os.readlink(file):
                        found[file.stat().st_ino] = file
    return list(found.values())
