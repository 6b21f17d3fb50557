"""Lets the package's threads end before Python does.

Python ends a daemon thread where it next takes the GIL. Inside torch, as in a copy or while a tensor is freed, that aborts the process.
"""

from __future__ import annotations

import atexit
import multiprocessing
import sys
import threading
import time
import weakref
from collections.abc import Callable

from . import limits

_threads: weakref.WeakKeyDictionary[threading.Thread, weakref.WeakMethod[Callable[[], bool]]] = weakref.WeakKeyDictionary()


def start(name: str, run: Callable[[], None], stop: Callable[[], bool]) -> None:
    """Runs a function on a daemon thread. stop: a method that the exit calls. It reports whether the thread is about to end."""
    thread = threading.Thread(target=run, name=name, daemon=True)
    _threads[thread] = weakref.WeakMethod(stop)
    thread.start()


def has_begun() -> bool:
    """Reports whether this process is in its exit, where another library's handler may hang before the package's has run.

    A program may go on in other threads after its main thread has returned, but not after that has crashed.
    """
    if not getattr(threading, "_SHUTTING_DOWN", False):  # no public name tells this before the handlers have run
        return False
    has_crashed = isinstance(getattr(sys, "last_value", None), Exception)
    return has_crashed or all(thread.daemon or thread is threading.main_thread() for thread in threading.enumerate())


def is_planned() -> bool:
    """Reports whether this process, which is about to exit, was meant to. A server's child cannot tell, unless it got a signal."""
    error = sys.exc_info()[1] or getattr(sys, "last_value", None)
    return multiprocessing.parent_process() is None if error is None else not isinstance(error, Exception)


@atexit.register
def _join() -> None:
    until = time.monotonic() + limits.EXIT_SECONDS
    for thread, method in reversed(list(_threads.items())):  # a link is newer than the device thread to which it gives its last work
        if thread.is_alive() and ((stop := method()) is None or stop()):
            thread.join(max(0, until - time.monotonic()))
