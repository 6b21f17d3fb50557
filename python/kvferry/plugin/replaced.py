"""Stops a server whose checkpoint is replaced while it starts. It could have the old weights under the new fingerprint.

The fingerprint from before the loading is noted on an object of the server's settings, which the engine copies to its schedulers.
So a note belongs to one server, whatever else its launcher starts, and reaches the other hosts of a Ray cluster.
"""

from __future__ import annotations

import logging
import os
from concurrent import futures
from typing import Any

from .. import limits
from ..printable import brief
from . import checkpoint, weights
from .unsupported import UnsupportedError

log = logging.getLogger("kvferry")

_NOTE = "_kvferry_files_before_loading"

Note = tuple[str, str]  # a path, and what `weights.of_files` gives for it or ""


def take_note(settings: Any, path: str) -> None:
    """Notes the fingerprint of a checkpoint that the engine is about to load. It replaces an earlier note, and does not raise."""
    look = checkpoint.in_background(_local_files, path)
    is_in_time = bool(futures.wait([look], limits.FIRST_LOOK_SECONDS).done)
    if not is_in_time:
        text = "the checkpoint %s is not read after %g s, so KVFerry cannot tell whether it is replaced while this server starts"
        log.warning(text, brief(path), limits.FIRST_LOOK_SECONDS)
    vars(settings)[_NOTE] = path, look.result() if is_in_time else ""


def note_of(settings: Any) -> Note | None:
    """Returns the note that `take_note` has left on these settings or on their original."""
    note: Note | None = vars(settings).get(_NOTE)
    return note


def check(note: Note | None, path: str, files: str) -> None:
    """Raises UnsupportedError if a checkpoint has another fingerprint than its note. files: from `weights.of_files`, after loading."""
    noted, before = note or ("", "")
    if noted == path and weights.is_fingerprint(before) and weights.is_fingerprint(files) and before != files:
        raise UnsupportedError(
            f"the checkpoint {brief(path)} has changed while this server started: got {files} after loading, want {before} as before it. "
            "Start from a folder that does not change, such as the link's target, and keep the model's name with --served-model-name"
        )


def _local_files(path: str) -> str:
    """Returns "" for a name on the hub or in an object store, whose files the engine may still download."""
    return weights.of_files(path, warns=False) if os.path.exists(path) else ""
