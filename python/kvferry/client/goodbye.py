"""An engine's word that its end is planned. The node shows an engine that ends without it as lost."""

from __future__ import annotations

import atexit
import threading
import weakref
from collections.abc import Callable

from .. import exits

_all: weakref.WeakSet[Goodbye] = weakref.WeakSet()


class Goodbye:
    """The goodbye of one engine. Its link repeats it to each new node."""

    def __init__(self, send: Callable[[], bool]) -> None:
        """send: a method that sends the message, and reports whether a node will answer."""
        self.said = False
        self.withheld = False  # the engine has crashed
        self.heard = threading.Event()  # the other nodes know, or there is nothing to wait for
        self._send = weakref.WeakMethod(send)
        _all.add(self)

    def say(self) -> None:
        """Says goodbye, once. It does not wait."""
        if not self.said:
            self.said = not self.withheld
            if not (self.said and (send := self._send()) and send()):
                self.heard.set()


def say_all() -> list[threading.Event]:
    """Says goodbye for all engines of this process, and returns their `heard`."""
    every = list(_all)
    for one in every:
        one.say()
    return [one.heard for one in every]


@atexit.register
def _exit() -> None:
    if exits.is_planned():
        say_all()
