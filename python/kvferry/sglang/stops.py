"""The hooks that tell a planned stop of an SGLang server from a crash."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable
from typing import Any

from ..plugin import stopping
from . import twins


def run_event_loop(original: Callable[..., Any], scheduler: Any, *args: Any, **options: Any) -> Any:
    """Says goodbye unless the loop crashes. It returns after the server has drained, and Ctrl-C interrupts it."""
    stopping.listen()
    if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _terminate)
    try:
        result = original(scheduler, *args, **options)
    except KeyboardInterrupt:
        stopping.goodbye()
        raise
    stopping.goodbye()
    return result


def _terminate(number: int, _: Any) -> None:
    """Handles a SIGTERM for the whole process group, as systemd and Slurm send it. The scheduler still dies of it."""
    signal.signal(number, signal.SIG_DFL)
    # Another thread waits, because the interrupted code may hold a lock that the goodbye needs.
    threading.Thread(target=_goodbye_and_die, args=(number,), name="kvferry-stopping").start()


def _goodbye_and_die(number: int) -> None:
    stopping.goodbye()
    os.kill(os.getpid(), number)


def kill_process_tree(original: Callable[..., Any], parent_pid: Any, include_parent: bool = True, *args: Any, **options: Any) -> Any:
    """Lets the schedulers say goodbye before their server kills them, and then frees its name. After a crash, it kills itself too."""
    is_planned_stop = parent_pid == os.getpid() and not include_parent
    if is_planned_stop:
        stopping.announce()
    result = original(parent_pid, include_parent, *args, **options)
    if is_planned_stop:
        twins.release()
    return result
