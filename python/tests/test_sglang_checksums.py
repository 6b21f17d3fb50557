"""What SGLang's own checksums cover with KVFerry. The checks `checksums` run SGLang itself."""

from __future__ import annotations

import zlib
from types import SimpleNamespace

import numpy as np
import pytest

from kvferry import Component
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.sglang import checksums
from kvferry.sglang.checksums import Checksums, Span

PAGE, PAGES, WINDOW = 8, 12, 16


def part(name, rows=(PAGE,), head_low=0, layer=0, addressing=None, **fields):
    array = np.random.default_rng().integers(1, 256, (PAGES, *rows, 2, 4), np.uint8)
    component = Component(name, [layer], 4, 4, "uint8", **fields)
    return SimpleNamespace(component=component, arrays={layer: array}, head_low=head_low, addressing=addressing, page_rows=np.prod(rows))


class Rank:
    """A rank with stale bytes in all pages, and SGLang's calls on it."""

    def __init__(self, parts=None, states=("swa", "dsa", "mamba"), page=PAGE, version="1.0.1"):
        self.parts = parts or [
            part("k"),
            part("k.scale", rows=(2, PAGE // 2)),
            part("swa.k", window=WINDOW),
            part("index", rows=(1,), addressing="whole"),
            part("ssm", rows=(1,), slot=True),
        ]
        self.rows, self.states = np.zeros((1, 8), np.uint64), states
        self.sums = Checksums(self.rows, self.parts, states, {"dsa"}, page, version)
        self.kv_checksum_computer = SimpleNamespace()
        self.tables = {name: np.random.default_rng().permutation(PAGES) for name in ("kv", "swa")}

    def rows_of(self, token):
        """Returns views of what KVFerry moves for a token."""
        k, scale, swa, index, state = (one.arrays[0] for one in self.parts)
        page, row = divmod(token, PAGE)
        own = self.tables["kv"][page]
        return [k[own, row], scale[own][divmod(row, PAGE // 2)], swa[self.tables["swa"][page], row], index[own], state[3]]

    def sum(self, request, length):
        end = -(-length // PAGE)
        pages = checksums.pages_of_request(lambda _, __, tokens: self.tables["kv"][: -(-tokens // PAGE)], self, request, length)
        states = [self.tables["swa"][max(0, length - WINDOW) // PAGE : end], self.tables["kv"][:end], [3]]
        return checksums.compute(self._digest, self.kv_checksum_computer, pages, states)

    def _digest(self, _, pages, states):
        lists = pages, pages, *states
        return zlib.crc32(b"".join(one.arrays[0][indices].tobytes() for one, indices in zip(self.parts, lists, strict=True)))


def asked(rank, length, prefix=0):
    return SimpleNamespace(kvferry_span=Span(rank.sums, length, prefix), expected_kv_checksum=1)


@pytest.mark.parametrize("prefix", [0, PAGE, 3 * PAGE])
@pytest.mark.parametrize("length", range(3 * PAGE, 4 * PAGE + 2))
def test_sums_are_equal_exactly_if_the_moved_bytes_are(length, prefix):
    prefill, decode = Rank(), Rank()
    decode.rows_of(0)[-1][:] = prefill.rows_of(0)[-1]
    for token in range(prefix, length):
        for source, target in zip(prefill.rows_of(token), decode.rows_of(token), strict=True):
            target[:] = source
    before = [view.copy() for token in range(length) for view in decode.rows_of(token)]
    want = prefill.sum(asked(prefill, length, prefix), length)
    assert decode.sum(asked(decode, length, prefix), length) == want
    assert all(map(np.array_equal, before, (view for token in range(length) for view in decode.rows_of(token))))
    for view in decode.rows_of(length - 1) if prefix < length else decode.rows_of(0)[-1:]:
        view[0] ^= 1
        assert decode.sum(asked(decode, length, prefix), length) != want
        view[0] ^= 1


def test_a_second_sum_leaves_generated_tokens_alone():
    decode = Rank()
    request = asked(decode, 3)
    decode.sum(request, 3)
    assert not request.expected_kv_checksum
    decode.rows_of(3)[0][:] = 7
    decode.sum(request, 3)
    assert (decode.rows_of(3)[0] == 7).all()


@pytest.mark.parametrize(("states", "given", "want"), [((), None, None), (("swa",), [4, 5, 6], [5, 6]), (("mamba",), [4], [4])])
def test_0_5_has_one_tensor_for_all_state(states, given, want):
    rank = Rank([part("k")], states)
    pages, got = rank.sums.select(Span(rank.sums, 2 * PAGE + 1, PAGE), np.arange(3), given and np.array(given))
    assert (pages.tolist(), got if got is None else got.tolist()) == ([1, 2], want)


def admitted(caplog, prefill, decode, length=PAGE + 1, prefixes=(0, 0)):
    """Returns decode's warning."""
    for _ in range(2):
        prefill.sums.describe(0, Span(prefill.sums, length, prefixes[0]))
        decode.rows[:] = prefill.rows
        decode.rows[0, 0] = 5
        decode.sums.admit(0, Span(decode.sums, length, prefixes[1]))
    assert len(caplog.messages) == (decode.rows[0, 0] == 0)
    return "".join(caplog.messages)


@pytest.mark.parametrize(
    "prefill",
    [
        {"parts": [part("k", head_low=2)]},
        {"parts": [part("k", layer=1)]},
        {"parts": [part("k"), part("draft.k")]},
        {"parts": [part("k", rows=(4,))], "page": 4},
        {"parts": [part("k")], "version": "0.5.21"},
    ],
)
def test_unlike_ranks_warn_once_and_compare_nothing(caplog, prefill):
    assert "only equal pages" in admitted(caplog, Rank(**prefill), Rank([part("k")]))


@pytest.mark.parametrize(("prefixes", "warning"), [((8, 8), ""), ((0, 8), "prefix cache")])
def test_only_sums_of_the_same_tokens_are_compared(caplog, prefixes, warning):
    got = admitted(caplog, Rank(), Rank(), 9, prefixes)
    assert warning in got and bool(got) == bool(warning)


def test_ranks_that_take_turns_warn(caplog):
    assert "--dcp-size" in admitted(caplog, Rank(page=2 * PAGE), Rank(page=2 * PAGE))


def test_what_sglang_cannot_sum_is_refused():
    checksums.check_flags("cuda", True, "fp8_e4m3")
    checksums.check_flags("cuda", False, "nvfp4")
    checksums.check_alike(["swa", "block_scale_swa"])
    with pytest.raises(UnsupportedError, match="--device cpu"):
        checksums.check_flags("cpu", False, "auto")
    with pytest.raises(UnsupportedError, match="4-bit MLA cache"):
        checksums.check_flags("cuda", True, "fp4_mx_block16")
    with pytest.raises(UnsupportedError, match="mamba, dsa"):
        checksums.check_alike(["mamba", "dsa"])
