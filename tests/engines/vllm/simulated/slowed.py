"""KVFerry's connector in a server whose steps take a known time. It notes in a file when things happen."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any

import kvferry.vllm
from kvferry import Engine
from kvferry.vllm.cache import share
from kvferry.vllm.calls import Receive, Send

STEP_S = 1.5
FOLDER = Path(os.environ["OBSERVED_FOLDER"])
_chunk = Engine.chunk


def _note(event: str, value: float) -> None:
    with (FOLDER / event).open("a") as file:
        print(value, file=file)


def _noted_chunk(*arguments: Any, **fields: Any) -> None:
    _note("named", time.monotonic())
    _chunk(*arguments, **fields)


Engine.chunk = _noted_chunk
if os.environ.get("SLOWED_WHOLE_BLOCKS"):  # as for a cache whose rows KVFerry does not know
    share._known = lambda *_: []


class KVFerryConnector(kvferry.vllm.KVFerryConnector):
    """Steps are slow while the file `slow` exists."""

    def build_connector_meta(self, output: Any) -> Any:
        step = super().build_connector_meta(output)
        step.is_slow = output.total_num_scheduled_tokens > 0 and (FOLDER / "slow").exists()
        if any(isinstance(call, Receive) for call in step.calls):
            _note("allocated", step.number)
        if output.scheduled_new_reqs:
            _note("runs", step.number)
        return step

    def bind_connector_metadata(self, step: Any) -> None:
        if any(isinstance(call, Send) for call in step.calls):
            _note("sent", time.monotonic())
        super().bind_connector_metadata(step)
        if step.is_slow and self._setup.sends:
            time.sleep(STEP_S)  # the model's thread cannot run ahead of the GPU, as with a wait in each layer
        elif step.is_slow:
            from simulated_gpu import kernels

            kernels.launch(lambda: time.sleep(STEP_S), collective=True)  # the GPU is busy, and the model's thread goes on
