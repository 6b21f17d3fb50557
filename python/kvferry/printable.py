"""Makes the texts of peers and clients safe to show.

They may be of any length, and have characters that forge a line of a log, control a terminal or reorder its text.
"""

from __future__ import annotations

import logging
import re

from . import limits

_CUT = "..."
_LONG_WORD = re.compile(rf"\S{{{limits.SHOWN_CHARACTERS + 1},}}")


def printable(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def brief(value: object) -> str:
    """Returns a client's text in printable form, or its beginning if it is long. Never hash or compare the result."""
    most = limits.SHOWN_CHARACTERS
    shown = printable(str(value)[: most + 1])  # escaping megabytes would stall a scheduler
    return shown if len(shown) <= most else shown[: most - len(_CUT)] + _CUT


def brief_id(request_id: object) -> str:
    """Does what `brief` does, but keeps the end. The node's log has that too, because routers put their addresses before an ID."""
    most = limits.SHOWN_CHARACTERS
    shown = printable(str(request_id)[-most - 1 :])
    return shown if len(shown) <= most else _CUT + shown[len(_CUT) - most :]


def _both_ends(line: str) -> str:
    """Returns a line of a traceback without its middle if it is long. Errors of drivers and our own end with their advice."""
    return printable(line) if len(line) <= 2 * limits.SHOWN_CHARACTERS else brief(line) + brief_id(line)


class Escaping(logging.Filter):
    """Makes each message of a logger printable, and cuts its long words and the long lines of its traceback.

    That covers a client's numbers and addresses. Text that may have spaces looks like our own, so the caller passes it through `brief`.
    """

    def filter(self, record: logging.LogRecord) -> bool:
        try:
            message = record.getMessage()
        except Exception:  # a handler reports this; from a filter it would reach the caller
            return True
        shown = printable(_LONG_WORD.sub(lambda word: brief(word[0]), message))
        if shown != message:
            record.msg, record.args = shown, ()
        if record.exc_info:
            record.exc_text = "\n".join(map(_both_ends, logging.Formatter().formatException(record.exc_info).split("\n")))
        return True
