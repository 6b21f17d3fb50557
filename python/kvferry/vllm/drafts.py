"""Adds a remedy to the warning for a pair in which only one side keeps a draft's sliding window in a cache group of its own."""

from __future__ import annotations

import logging
import re

_WINDOW = re.compile(r"has component draft\.swa\.")
_WHOLE = re.compile(r"has component draft\.(?!swa\.)")
_REMEDY = "vLLM may have grouped the draft's layers differently, so try VLLM_KV_CACHE_LAYOUT=BLHNC on both servers"


def with_remedy(text: str) -> str:
    """Returns the reasons why two servers do not pair, followed by the remedy if it may help."""
    return f"{text}; {_REMEDY}" if _WINDOW.search(text) and _WHOLE.search(text) else text


def add_remedy(record: logging.LogRecord) -> bool:
    """Completes the lines of the log that have such reasons. It drops no record."""
    if isinstance(record.msg, str):
        record.msg = with_remedy(record.msg)
    return True
