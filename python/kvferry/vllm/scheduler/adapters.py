"""Identifies LoRA adapters by their content."""

from __future__ import annotations

import os
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ...plugin.weights import of_adapter


@dataclass(frozen=True)
class _Adapter:
    content: str
    files: frozenset[tuple[str, int, int]]  # from `_files`
    reloads: int


class Adapters:
    """The adapters that a server's workers hold. Their files are read when the workers read them.

    The workers keep a limited number of adapters by ID, and drop the one that was used least recently.
    """

    def __init__(self, capacity: int, on_change: Callable[[str, str], None]) -> None:
        """capacity: vLLM's max_cpu_loras. on_change: called with the name and content of an adapter that has changed."""
        self._capacity, self._on_change = capacity, on_change
        self._held: OrderedDict[int, _Adapter] = OrderedDict()  # by ID
        self._named: dict[str, str] = {}  # the latest content under each name, because vLLM's prefix cache goes by names

    def load(self, lora: Any) -> None:
        """Records that the workers were told to load the adapter of a LoRARequest."""
        held = self._held.get(lora.lora_int_id)
        if held is not None and lora.load_inplace:
            held = _read(lora, held.reloads + 1)
        self._use(lora, held or _read(lora))

    def content(self, lora: Any) -> str:
        """Returns what identifies the adapter that the workers use for a request's LoRARequest, or "" for None."""
        if lora is None:
            return ""
        held = self._held.get(lora.lora_int_id)
        # With load_inplace the workers read the files in each step.
        if held is None or (lora.load_inplace and held.files != _files(lora)):
            held = _read(lora)
        self._use(lora, held)
        return held.content

    def remove(self, number: int) -> None:
        """Records that the workers have dropped the adapter with this ID."""
        self._held.pop(number, None)

    def clear(self) -> None:
        """Records that the workers have dropped all adapters."""
        self._held.clear()

    def _use(self, lora: Any, adapter: _Adapter) -> None:
        self._held[lora.lora_int_id] = adapter
        self._held.move_to_end(lora.lora_int_id)
        if len(self._held) > self._capacity:
            self._held.popitem(last=False)
        earlier, self._named[lora.lora_name] = self._named.get(lora.lora_name), adapter.content
        if earlier not in (None, adapter.content):
            self._on_change(lora.lora_name, adapter.content)


def _read(lora: Any, reloads: int = 0) -> _Adapter:
    files, content = _files(lora), of_adapter(os.path.expanduser(lora.lora_path))
    if reloads and not files:
        content += f", reloaded {reloads} times"
    return _Adapter(content, files, reloads)


def _files(lora: Any) -> frozenset[tuple[str, int, int]]:
    """Returns the path, size and time of change of each file in an adapter's folder. It is empty if this host has no such folder."""
    try:
        with os.scandir(os.path.expanduser(lora.lora_path)) as files:
            return frozenset((file.path, file.stat().st_size, file.stat().st_ctime_ns) for file in files)
    except OSError:
        return frozenset()
