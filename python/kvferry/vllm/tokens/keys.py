"""Follows the keys for sealed tokens. The program kvferry finds the gossip keys as a node does, and prints only what it derives."""

from __future__ import annotations

import base64
import json
import os
import tempfile
import threading
import time

from ... import limits
from ...node import NodeError, config
from .field import Key


class Keyring:
    """The keys of this server. A thread reads them again when their file changes, so no request waits for a disk."""

    def __init__(self) -> None:
        """Raises NodeError if the program cannot read the keys."""
        self.keys, file = _ask()  # the first one seals, and all are accepted. Empty: the server knows no key
        if file:
            threading.Thread(target=self._follow, args=(file,), name="kvferry-keys", daemon=True).start()

    def _follow(self, file: str) -> None:
        seen = None
        while True:
            time.sleep(limits.KEY_LOOK_SECONDS)
            try:
                status = os.stat(file)
                now = status.st_ino, status.st_size, status.st_ctime_ns
                if now != seen:
                    self.keys, _ = _ask()
                seen = now
            except (OSError, NodeError):  # like a node, keep the old keys meanwhile
                time.sleep(limits.KEY_RETRY_SECONDS)


def _ask() -> tuple[list[Key], str]:
    """Returns the keys, and the file in which they may change."""
    printed = config.run("token-keys", environment=os.environ | {"TMPDIR": tempfile.gettempdir()})  # as for the node
    if printed.returncode:
        raise NodeError(printed.stderr.strip())
    answer = json.loads(printed.stdout)
    return [Key(base64.b64decode(key["seal"]), base64.b64decode(key["cipher"])) for key in answer["keys"]], answer["file"]
