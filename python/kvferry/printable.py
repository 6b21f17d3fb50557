"""Escapes the characters that could forge a line of a log, control a terminal or reorder its text. Peers and clients can send them."""

from __future__ import annotations

import logging


def printable(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


class Escaping(logging.Filter):
    """Makes each message of a logger printable."""

    def filter(self, record: logging.LogRecord) -> bool:
        try:
            message = record.getMessage()
        except Exception:  # a handler reports this; from a filter it would reach the caller
            return True
        if not message.isprintable():
            record.msg, record.args = printable(message), ()
        return True
