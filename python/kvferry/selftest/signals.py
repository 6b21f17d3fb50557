"""Turns the signals that end the selftest into one KeyboardInterrupt."""

from __future__ import annotations

import signal
from typing import NoReturn

_ENDING = signal.SIGINT, signal.SIGTERM, signal.SIGHUP


def catch() -> None:
    """Makes the first signal raise KeyboardInterrupt."""
    for number in _ENDING:
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
            signal.signal(number, _interrupt)


def ignore() -> None:
    """Keeps a further Ctrl-C from interrupting the clean-up."""
    for number in _ENDING:
        signal.signal(number, signal.SIG_IGN)


def _interrupt(number: int, frame: object) -> NoReturn:
    ignore()
    raise KeyboardInterrupt
