"""Tells a frozen node from one that has nothing to say."""

from __future__ import annotations

import contextlib
import select
import socket
import threading

from . import limits


class Pulse:
    """Knocks at an engine socket: connects, and sends nothing. A running node of any version then closes the connection.

    It counts its own waits instead of reading a clock. So if this process is stopped, or another thread keeps the GIL,
    the node is blamed for one wait at most. It has its own thread, because each system call may wait for the GIL.
    """

    def __init__(self, path: str) -> None:
        self.missed = 0  # waits of LOOK_SECONDS in a row without an answer; any other sign of life may reset it
        self._path = path
        self._stopped = threading.Event()

    def start(self) -> None:
        """Starts knocking. Raises RuntimeError where no thread can be started."""
        threading.Thread(target=self._run, name="kvferry-pulse", daemon=True).start()

    def stop(self) -> None:
        """Ends the thread."""
        self._stopped.set()

    def _run(self) -> None:
        while not self._stopped.wait(limits.LOOK_SECONDS):
            with contextlib.suppress(OSError):  # a missing node is not frozen
                self._knock()
            self.missed = 0

    def _knock(self) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as knock:
            knock.connect(self._path)
            knock.shutdown(socket.SHUT_WR)
            poll = select.poll()
            poll.register(knock, select.POLLIN)
            while not poll.poll(1000 * limits.LOOK_SECONDS) and not self._stopped.is_set():
                self.missed += 1
