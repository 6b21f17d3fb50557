"""Tests that a load leaves no stale bytes in decode's blocks: python -m engines.vllm.stale FOLDER

Two engines run on the simulated GPU without servers, and all of decode's blocks are filled with NaNs.
As a control, vLLM is then kept from zeroing them.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any
from unittest import mock

import torch

from .. import tiny
from .offline import Pair
from .simulated.lab import ROWS, SETTINGS

# A value whose bytes are all this one is a NaN in every type of a cache.
NAN = 0xFF
# By the reason for which vLLM zeroes new blocks: the model, and the engines' settings.
CACHES: Mapping[str, tuple[str, Mapping[str, Any]]] = {
    "state": ("state", {}),
    "mixed-precision": ("windows", {"kv_cache_dtype": "fp8", "kv_cache_dtype_skip_layers": ["sliding_window"]}),
}
OPTIONS: Mapping[str, Any] = {
    "kernel_config": SETTINGS["kernel_config"],
    "compilation_config": {"mode": 0, "custom_ops": ["none"]},
    "attention_config": ROWS,
    "gpu_memory_utilization": 0.5,
}
# Each load ends inside a block.
LENGTHS = (5, 40, 100)


def _connector() -> Any:
    from vllm.distributed.kv_transfer import get_kv_transfer_group

    return get_kv_transfer_group()


def _bytes(connector: Any, layer: str) -> torch.Tensor:
    """Returns a layer's cache, indexed by block first."""
    return connector._tensors[layer].view(torch.uint8).unflatten(0, (connector._setup.blocks, -1))


def poison() -> None:
    """Fills all blocks with NaNs, except the one that stands for no block."""
    connector = _connector()
    for layer in connector._tensors:
        _bytes(connector, layer)[1:].fill_(NAN)


def watch(report: Path) -> None:
    """Makes each load append the number of stale rows in its blocks to a file, when it ends."""
    connector = _connector()
    receiver, blocks = connector._worker.receiver, {}
    ask, finished = receiver._ask, receiver.finished

    def noted(call: Any) -> Any:
        blocks[call.request] = call.blocks
        return ask(call)

    def counted() -> Any:
        ended, failed = finished()
        for name in ended:
            groups = zip(connector._cache.transfer_groups, connector._setup.groups, blocks.pop(name), strict=True)
            pages = [
                _bytes(connector, layer)[block].cpu()
                for theirs, group, own in groups
                if group.window is not None
                for layer in theirs.layer_names
                for block in own
            ]
            with report.open("a") as file:
                print(sum(int((page == NAN).all(-1).sum()) for page in pages), file=file)
        return ended, failed

    receiver._ask, receiver.finished = noted, counted


def keep_from_zeroing() -> None:
    """Tells vLLM, in the way of each version, that a load writes its blocks whole."""
    from kvferry.vllm.scheduler.decode import Receives

    connector = _connector()
    groups = connector._cache.transfer_group_ids
    mock.patch.object(type(connector), "get_loaded_kv_cache_group_ids", return_value=groups).start()
    mock.patch.object(Receives, "is_loading", return_value=False).start()


def check(kind: str, options: Mapping[str, Any], folder: Path) -> None:
    """Raises if a load leaves stale rows or an answer is wrong, or if the control leaves none."""
    model, report = tiny.Tiny(kind, folder), folder / "stale"
    pair = Pair(str(model.folder), skip_tokenizer_init=True, **options)

    def ask(asked: Sequence[list[int]]) -> tuple[list[int], int]:
        """Returns the stale rows of each load, and the number of right answers."""
        report.write_text("")
        loaded, right = pair.ask(asked)
        stale = [int(line) for line in report.read_text().split()]
        assert loaded == len(stale) == len(asked), f"of {len(asked)} prompts {loaded} were loaded, and {len(stale)} loads have ended"
        return stale, right

    try:
        pair.decode.call(functools.partial(watch, report))
        pair.decode.call(poison)
        first = tiny.prompts(1, LENGTHS)
        # The later prompts share blocks with the first, which must keep their rows.
        for asked in (first, tiny.continued(first, 2)):
            stale, right = ask(asked)
            assert not any(stale), f"the loads left {stale} stale rows"
            assert right == len(asked), f"of {len(asked)} answers {right} match a single engine's"
        pair.decode.call(keep_from_zeroing)
        pair.decode.call(poison)
        stale, right = ask(tiny.prompts(3, LENGTHS))
        print(f"without zeroing: {stale} stale rows, {right} right answers", file=sys.stderr)
        assert all(stale), f"without zeroing the loads left {stale} stale rows, want some in each"
    finally:
        pair.stop()


def main(folder: str) -> None:
    for name, (kind, options) in CACHES.items():
        print(name, file=sys.stderr, flush=True)
        check(kind, {**OPTIONS, **options}, Path(folder) / name)
    print(f"loads into blocks full of NaNs leave none, and do without the zeroing: {', '.join(CACHES)}")


if __name__ == "__main__":
    main(sys.argv[1])
