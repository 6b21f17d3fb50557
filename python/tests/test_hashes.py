"""Engines that attach without `hashes`. Their hashes are compared all the same, if both sides give one."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Literal

import pytest

from conftest import ELEMENTS, LAYERS, MODEL, PAGES, TOKENS, Node, Pair, Side
from kvferry import Engine, Pages, Prefill, Rank, Region, Room, Size, State, Tensor

Hashes = dict[str, bytes]
PLAIN_A, PLAIN_B = {"hash": b"a"}, {"hash": b"b"}
PORTABLE_A, PORTABLE_B = {"portable_hash": b"a"}, {"portable_hash": b"b"}


@pytest.fixture(scope="module")
def lenient(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with contextlib.closing(Pair(tmp_path_factory.mktemp("hashes"))) as made:
        yield made


def transfer(prefill: Side, decode: Side, number: int, at_prefill: Hashes, at_decode: Hashes) -> Room:
    """Returns decode's room when it has ended. Bytes must have moved only if it is complete."""
    prefill.cache[1][3] = number
    sent = prefill.engine.open(number, length=TOKENS, **at_prefill)
    prefill.engine.chunk(sent, TOKENS, [Pages([3])], last=True)
    room = decode.engine.receive(number, Prefill("prefill"), length=TOKENS, pages=[Pages([number])], **at_decode)
    assert room.wait(30) and sent.wait(30)
    assert (decode.cache[1][number] == number).all() == (room.state is State.COMPLETE)
    return room


@pytest.mark.parametrize(
    ("at_prefill", "at_decode", "differs"),
    [
        (PLAIN_A, PLAIN_B, True),
        (PLAIN_A, PLAIN_A, False),
        (PLAIN_A, {}, False),
        ({}, PLAIN_B, False),
        (PORTABLE_A, PORTABLE_B, True),
        (PLAIN_A | PORTABLE_A, PLAIN_B | PORTABLE_A, False),
        (PORTABLE_A, PLAIN_B, False),
        (PLAIN_A, PORTABLE_B, False),
        (PLAIN_A | PORTABLE_B, PLAIN_A, False),
        (PLAIN_A | PORTABLE_B, PLAIN_B, True),
    ],
)
def test_only_hashes_of_one_kind_are_compared(lenient: Pair, at_prefill: Hashes, at_decode: Hashes, differs: bool) -> None:
    room = transfer(lenient.prefill, lenient.decode, next(lenient.numbers), at_prefill, at_decode)
    assert (room.cause and room.cause.kind) == ("prompt-differs" if differs else None)


@pytest.mark.parametrize(("second", "differs"), [(b"b", True), (b"a", False), (b"", False)])
def test_the_ranks_of_decode_compare_their_hashes(own_pair: Pair, second: bytes, differs: bool) -> None:
    """Each rank agrees with its own writer, so no writer can notice."""
    at_prefill, at_decode = own_pair.nodes
    assert causes_of_two_ranks(at_prefill, [at_decode] * 2, [b"a", second]) == ["prompt-differs" if differs else None] * 2


def causes_of_two_ranks(at_prefill: Node, at_decode: Sequence[Node], hashes: Sequence[bytes]) -> list[str | None]:
    """Returns why a room has failed at each rank of decode. The ranks with one number have one hash."""
    rooms = []
    with contextlib.ExitStack() as stack:
        for tp, (node, given) in enumerate(zip(at_decode, hashes, strict=True)):
            prefill = stack.enter_context(_rank(at_prefill, "prefill", tp))
            decode = stack.enter_context(_rank(node, "decode", tp))
            prefill.chunk(prefill.open(1, length=TOKENS, hash=given), TOKENS, [Pages([3])], last=True)
            rooms.append(decode.receive(1, Prefill("two-prefill"), length=TOKENS, pages=[Pages([5])], hash=given))
        assert all(room.wait(30) for room in rooms)
    return [room.cause and room.cause.kind for room in rooms]


def _rank(node: Node, role: Literal["prefill", "decode"], tp: int) -> Engine:
    """Attaches one of two ranks, which has one head."""
    cache = Region(LAYERS * PAGES * TOKENS * ELEMENTS * 4).array((LAYERS, PAGES, TOKENS, 1, ELEMENTS), "float32")
    tensors = [Tensor.of("k", dict(enumerate(cache)), head_low=tp)]
    return Engine.attach(
        node.socket, role=role, instance=f"two-{role}", model=MODEL, tensors=tensors, software="test", rank=Rank(tp=tp), size=Size(tp=2)
    )
