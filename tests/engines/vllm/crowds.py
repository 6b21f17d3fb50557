"""Takes crowds of requests through both engines, each crowd in the same steps, and counts the connector's work."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

from kvferry import State
from kvferry.vllm.scheduler.prefill import _Room

from ..work import CROWD, linear
from . import bare, both, caches
from .bare import LONGEST, Engine
from .both import ANSWERED_S, FROM_PREFILL, TO_PREFILL, Both

LENGTH = 3
# Prefill's allowance is then exactly one crowd.
BLOCKS = 1 + CROWD + LONGEST // caches.BLOCK


@dataclass(frozen=True)
class _Request:
    name: str
    prompt: Sequence[int]
    transfer: str


class Crowds(Both):
    """The cases."""

    def decode_is_behind(self) -> None:
        """Prefill keeps one crowd while another waits for the allowance. The second leaves, and decode fetches the first."""
        kept, waiting = self._crowd(), self._crowd()
        _arrive("prefill computes", self.prefill, kept, TO_PREFILL)
        assert _answered(self.prefill, kept) == CROWD
        _arrive("prefill defers", self.prefill, waiting, TO_PREFILL)
        assert _answered(self.prefill, waiting) == 0
        _leave("clients leave prefill", self.prefill, waiting)
        _arrive("decode loads", self.decode, kept, FROM_PREFILL)
        self._complete(kept)

    def prefill_is_behind(self) -> None:
        """Decode has blocks for one crowd while another waits for blocks. The second leaves, and prefill computes the first."""
        loading, waiting = self._crowd(), self._crowd()
        _arrive("decode grants", self.decode, loading, FROM_PREFILL)
        _arrive("decode queues", self.decode, waiting, FROM_PREFILL)
        _leave("clients leave decode", self.decode, waiting)
        _arrive("prefill computes for grants", self.prefill, loading, TO_PREFILL)
        _step("prefill sends", self.prefill)
        self._complete(loading)

    def lists(self) -> None:
        """Prefill keeps the first prompts of a crowd of lists, and their second prompts end together."""
        first = self._crowd()
        long = self.prompt(LONGEST - 1)  # more than a step computes
        second = [_Request(one.name.removesuffix("0") + "1", long, one.transfer) for one in first]
        _arrive("prefill computes first prompts", self.prefill, [*first, *second], TO_PREFILL)
        assert _answered(self.prefill, first) == CROWD and _answered(self.prefill, second) == 0
        _leave("second prompts end", self.prefill, second)
        _arrive("decode loads first prompts", self.decode, first, FROM_PREFILL)
        self._complete(first)

    def _crowd(self) -> list[_Request]:
        return [_Request(f"cmpl-{secrets.token_hex()}-0", self.prompt(LENGTH), secrets.token_hex()) for _ in range(CROWD)]

    def _complete(self, crowd: Sequence[_Request]) -> None:
        """Makes no step until all rooms have ended, so that one step of each engine learns of them all."""
        rooms = [*self.prefill.worker._worker.sender._held.values()]
        rooms += [load.room for load in self.decode.worker._worker.receiver._loads.values()]
        end = time.monotonic() + ANSWERED_S
        while not all(room.state >= State.COMPLETE and room.quiet for room in rooms):
            assert time.monotonic() < end, f"rooms are open after {ANSWERED_S} s"
            time.sleep(0.01)
        _step("prefill frees", self.prefill)
        _step("decode ends its loads", self.decode)
        _step("decode answers", self.decode)
        assert all(self.decode.computed.get(one.name) == 1 for one in crowd), "decode lacks a cache"
        assert self.prefill.free_blocks() == self.decode.free_blocks() == BLOCKS - 1, "blocks stay in use"


def _arrive(what: str, engine: Engine, crowd: Iterable[_Request], params: Mapping[str, object]) -> None:
    with linear(f"before {what}"):
        for one in crowd:
            engine.ask(one.name, one.prompt, {**params, "transfer_id": one.transfer})
    _step(what, engine)


def _leave(what: str, engine: Engine, crowd: Iterable[_Request]) -> None:
    with linear(what):
        for one in crowd:
            engine.leave(one.name)
        engine.step()


def _step(what: str, engine: Engine) -> None:
    with linear(what):
        engine.step()


def _answered(engine: Engine, crowd: Iterable[_Request]) -> int:
    return sum(one.name in engine.answers for one in crowd)


def check(model: Path) -> None:
    """Runs the cases on engines that take a whole crowd in one step."""
    with (
        mock.patch.multiple(bare, BLOCKS=BLOCKS, CHUNK=CROWD * LENGTH, RUNNING=2 * CROWD),
        mock.patch.object(both, "BLOCKS", BLOCKS),
        mock.patch.object(caches, "BLOCKS", BLOCKS),
        mock.patch.object(_Room, "__eq__", lambda room, other: room is other),  # so that a search with `in` runs lines
    ):
        crowds = Crowds(model)
        crowds.check_free()
        crowds.decode_is_behind()
        crowds.prefill_is_behind()
        crowds.lists()
