"""The error for unsupported caches, shared by all engines."""

from __future__ import annotations


class UnsupportedError(RuntimeError):
    """KVFerry cannot transfer this kind of cache. The message names the kind, and the server fails to start."""
