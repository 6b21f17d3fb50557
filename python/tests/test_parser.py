"""The native library's parser against protobuf's, on random and damaged messages. tests/native/fuzz goes further."""

from __future__ import annotations

import ctypes
import os
import random
import subprocess
from pathlib import Path

import pytest

from kvferry import native
from kvferry.client.messages import ToEngine

SOURCES = Path(__file__).parents[1] / "native"
FIRST = int(os.environ.get("KVFERRY_SEED", 0))
SEEDS = range(FIRST, FIRST + int(os.environ.get("KVFERRY_TEST_MESSAGES", 5000)))
BODIES = {field.number for field in ToEngine.DESCRIPTOR.fields}
VARINT, FIXED64, BYTES, FIXED32 = 0, 1, 2, 5


class Order(native.Order):
    _fields_ = (("rest", ctypes.c_char * 16),)


def compiled(folder, source):
    (folder / "wire.c").write_text(source)
    subprocess.run(["cc", "-std=c23", "-shared", "-fPIC", f"-I{SOURCES}", "-o", folder / "wire.so", folder / "wire.c"], check=True)
    read = ctypes.CDLL(str(folder / "wire.so")).read_order
    read.restype, read.argtypes = ctypes.c_bool, (native.Span, ctypes.POINTER(Order))
    return read


def by_library(read, data):
    order, kept = Order(), ctypes.create_string_buffer(data, len(data))
    if not read(native.Span(ctypes.addressof(kept), len(data)), order):
        return None
    spans = (span.read() if span.length else b"" for span in (order.columns, order.pieces, order.units))
    return order.kind, order.id, order.room, order.offset, order.outbox, order.bytes, *spans


def by_protobuf(data):
    try:
        message = ToEngine.FromString(data)
    except Exception:
        return None
    copy, summed = message.order, message.sum
    return {
        "order": (int(copy.scatter), copy.id, copy.room, copy.offset, copy.outbox, copy.bytes, b"", copy.pieces, copy.units),
        "sum": (native.SUM, summed.id, summed.room, 0, 0, 0, summed.columns, summed.pieces, summed.units),
    }.get(message.WhichOneof("body"))


def varint(chance, value, most=10):
    digits = [value >> shift & 127 for shift in range(0, max(1, value.bit_length()), 7)]
    digits += [0] * chance.choice((0, 0, 0, chance.randint(0, most - len(digits))))
    return bytes([*(digit | 128 for digit in digits[:-1]), digits[-1]])


def field(chance, number, kind, body=None):
    body = chance.randbytes(chance.choice((0, 3, 130))) if body is None else body
    values = {FIXED64: bytes(8), FIXED32: bytes(4), BYTES: varint(chance, len(body), 5) + body}
    return varint(chance, number << 3 | kind, 5) + values.get(kind, varint(chance, chance.getrandbits(chance.choice((1, 8, 33, 64)))))


def drawn(chance):
    """Returns a valid message with one body. Its fields come in any order, may repeat, and may be unknown or of another type."""
    kinds = VARINT, VARINT, BYTES, BYTES, FIXED64, FIXED32
    body = b"".join(field(chance, chance.choice((*range(1, 10), 2**29 - 1)), chance.choice(kinds)) for _ in range(chance.randrange(14)))
    fields = [
        field(chance, chance.choice((11, 14)), BYTES, body)
        if chance.randrange(9)
        else field(chance, chance.choice(sorted(BODIES)), BYTES, b"")
    ]
    fields += [field(chance, max(BODIES) + 1, BYTES), field(chance, 11, VARINT), field(chance, 14, FIXED32)][: chance.randrange(4)]
    return b"".join(chance.sample(fields, len(fields)))


def damaged(chance, data):
    for _ in range(chance.randint(1, 3)):
        at = chance.randrange(len(data) + 1)
        others = (
            chance.randbytes(1),
            b"",
            b"\xff" * chance.randrange(12),
            b"\x80" * chance.randrange(12),
            drawn(chance),
            field(chance, max(BODIES), BYTES, b""),
        )
        data = chance.choice(
            (data[:at], data[:at] + chance.choice(others) + data[at + chance.randrange(2) :], data + chance.choice(others))
        )
    return data


def first_difference(read):
    """The library may leave a damaged message to Python, which then ends the connection. It may never read one differently."""
    taken = 0
    for seed in SEEDS:
        chance = random.Random(seed)
        valid = drawn(chance)
        broken = damaged(chance, valid)
        found = by_library(read, broken)
        if by_library(read, valid) != by_protobuf(valid) or found not in (None, by_protobuf(broken)):
            return f"KVFERRY_SEED={seed}: {valid.hex()} or {broken.hex()}"
        taken += found is not None
    assert len(SEEDS) / 50 < taken < len(SEEDS) / 2
    return ""


def test_an_order_beside_another_body_is_left_to_python(tmp_path):
    read, chance = compiled(tmp_path, (SOURCES / "wire.c").read_text()), random.Random(0)
    order = field(chance, 11, BYTES, b"")
    assert by_library(read, order)
    assert [number for number in BODIES if by_library(read, order + field(chance, number, BYTES, b""))] == []


@pytest.mark.long
def test_the_library_reads_orders_as_protobuf_does(tmp_path):
    assert not first_difference(compiled(tmp_path, (SOURCES / "wire.c").read_text()))


@pytest.mark.parametrize(
    ("old", "new"),
    [("> TO_ENGINE_LAST", ">= TO_ENGINE_LAST"), ("VALUE_BYTES = 10", "VALUE_BYTES = 9"), (" || field->tag >> 3 == 0", "")],
)
def test_the_comparison_finds_a_planted_fault(tmp_path, old, new):
    assert first_difference(compiled(tmp_path, (SOURCES / "wire.c").read_text().replace(old, new)))
