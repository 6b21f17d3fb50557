"""An engine's word that its end is planned. The node shows an engine that ends without it as lost."""

from __future__ import annotations

import atexit
import threading
import weakref
from collections.abc import Callable

from .. import exits

_all: weakref.WeakSet[Goodbye] = weakref.WeakSet()
_ending = threading.Event()  # this process has said goodbye for all its engines


class Goodbye:
    """The goodbye of one engine. Its link repeats it to each new node."""

    def __init__(self, send: Callable[[], bool]) -> None:
        """send: a method that sends the message, and reports whether a node will answer."""
        self.said = False
        self.withheld = False  # the engine has crashed
        self.closed = False  # the engine is detached for good
        # The other nodes know, or there is nothing to wait for. An Event has a lock, at which a signal's handler could wait for ever.
        self.is_heard = False
        self._send = weakref.WeakMethod(send)
        _all.add(self)

    def say(self) -> None:
        """Says goodbye, once. It does not wait."""
        if not self.said:
            self.said = not self.withheld
            if not (self.said and (send := self._send()) and send()):
                self.is_heard = True

    def close(self) -> None:
        """Says goodbye for an engine that closes."""
        self.say()
        self.closed = True
        self.is_heard = True  # a closed link reads no answer


def say_all() -> list[Goodbye]:
    """Says goodbye for all engines of this process, and returns their goodbyes."""
    _ending.set()
    every = list(_all)
    for one in every:
        one.say()
    return every


def has_left() -> bool:
    """Reports whether this process is in a planned stop, and has closed all its engines."""
    return _ending.is_set() and all(one.closed for one in list(_all))


@atexit.register
def _exit() -> None:
    if exits.is_planned():
        say_all()
