"""Changes one bit of a cache after it has arrived. checksums.py puts this file into a decode server.

A request asks for that by an ID that ends with MARK and the name of a component.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import torch

MARK = "-damage-"


def install(manager: Any, held: Sequence[Any]) -> None:
    """Takes a rank's manager and its parts of the cache. Only the last rank does damage."""
    from sglang.srt.runtime_context import get_parallel

    from kvferry.sglang.receiver import Receiver

    if manager.prefill or get_parallel().attn_tp_rank < get_parallel().attn_tp_size - 1:
        return
    receive, arrive, asked = manager.engine.receive, Receiver._arrive, {}

    def record(number: int, *args: Any, **options: Any) -> Any:
        asked[number] = options
        return receive(number, *args, **options)

    def damage(receiver: Any) -> None:
        options = asked.pop(receiver.number, None)
        if options and (name := options["label"].request_id.partition(MARK)[2]):
            (part,) = (part for part in held if part.component.name == name)
            if part.component.slot:
                page, row = options["slot"], 0
            else:
                (pages,) = (pages for pages in options["pages"] if pages.window == part.component.window)
                page, row = int(pages.numbers[-1]), (options["length"] - 1) % part.page_rows
            next(iter(part.arrays.values()))[page, row, 0].view(torch.uint8)[:1].bitwise_xor_(1)
        arrive(receiver)

    manager.engine.receive, Receiver._arrive = record, damage
