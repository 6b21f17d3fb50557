"""The client of a node's engine socket.

A call of `Engine` is checked by `encoding` and queued on a `connection`. The thread of `link` reads the node's answers,
updates the rooms, and attaches again when the node restarts. `quiet` decides when a dead node can no longer touch a page.
"""

from .engine import AttachError, Engine

__all__ = ["AttachError", "Engine"]
