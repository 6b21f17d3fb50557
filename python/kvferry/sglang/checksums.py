"""Makes SGLang's own checksums (--disaggregation-enable-kv-checksum) cover the bytes that KVFerry moves.

SGLang sums whole pages, and KVFerry moves only the rows of the prompt. So both sides clear the rest of the last page before they sum.
Both also leave out the pages of decode's prefix, whose bits may differ. Prefill describes what it has summed in spare words of
SGLang's row for the checksum. If decode would sum other bytes, it warns and compares nothing.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ..plugin import identity
from ..plugin.unsupported import UnsupportedError
from .cache import kinds

if TYPE_CHECKING:
    from .cache.part import Part

log = logging.getLogger("kvferry")

FLAG = "--disaggregation-enable-kv-checksum"

# The words of a request's row. SGLang uses the first two, and takes a sum of 0 for none.
_SUM, _LAYOUT, _PREFIX = 0, 6, 7
# SGLang 0.5 reads all lists of state at the same indices, which is right only within one of these sets.
_ADDRESSED_ALIKE = {"mamba"}, set(kinds.WINDOW), {"dsa", "minimax_index_k"}


@dataclass
class Span:
    """The tokens of a request that its checksum covers."""

    checksums: Checksums
    length: int
    prefix: int = 0


class Checksums:
    """SGLang's checksums on one rank."""

    def __init__(
        self, rows: Any, held: Sequence[Part], states: Sequence[str], followers: Collection[str], page_tokens: int, version: str
    ) -> None:
        """Takes SGLang's rows for checksums as a numpy array, and what `Places` takes."""
        self._rows, self._states, self._page_tokens = rows, states, page_tokens
        self._paged = {*followers, *kinds.WINDOW}
        self._by_row = [part for part in held if part.addressing is None and not part.component.slot]
        self._takes_turns = any(part.page_rows != page_tokens for part in self._by_row)
        self._layout = _layout(held, page_tokens, version)
        self._warned: set[str] = set()

    def describe(self, row: int, span: Span) -> None:
        """Records in prefill's row what it has summed."""
        self._rows[row, _LAYOUT], self._rows[row, _PREFIX] = self._layout, span.prefix

    def admit(self, row: int, span: Span) -> None:
        """Removes the sum from the row that decode has received, and warns, unless both sides sum the same bytes."""
        if not (reason := self._obstacle(int(self._rows[row, _LAYOUT]), int(self._rows[row, _PREFIX]), span)):
            return
        self._rows[row, _SUM] = 0
        if reason not in self._warned:
            self._warned.add(reason)
            log.warning("%s does not check every cache on this rank: %s", FLAG, reason)

    def _obstacle(self, layout: int, prefix: int, span: Span) -> str:
        """Returns why prefill's sum cannot be compared, or ""."""
        if self._takes_turns:
            return "SGLang cannot checksum the pages of ranks that take turns with the tokens (--dcp-size)"
        if layout != self._layout:
            return (
                "SGLang compares only equal pages, and the checksum comes from a prefill rank with other heads, layers, page size, "
                "draft model or SGLang version. With pipeline parallelism, only the last stage's checksum arrives"
            )
        if prefix != span.prefix:
            return "a prefill rank has not learned how many tokens decode's prefix cache holds"
        return ""

    def select(self, span: Span, pages: Any, states: Any) -> tuple[Any, Any]:
        """Takes the indices that SGLang is about to sum, and returns those after the prefix. Clears the rows after the prompt.

        states: one list for each kind of state. SGLang 0.5 has one tensor for all kinds, or None.
        """
        count = -(-span.length // self._page_tokens) - span.prefix // self._page_tokens
        is_listed = isinstance(states, (list, tuple))
        given = zip(self._states, states if is_listed else [states] * len(self._states), strict=True)
        lists = [_last(one, count) if kind in self._paged and one is not None else one for kind, one in given]
        if (used := span.length % self._page_tokens) and not self._takes_turns:
            for part in self._by_row:
                page = int((lists[self._states.index("swa")] if part.component.window else pages)[-1])
                for array in part.arrays.values():
                    _clear(array[page], used)
        return _last(pages, count), lists if is_listed else next(iter(lists), None)


def check_flags(device: str, has_latents: bool, cache_type: str) -> None:
    """Raises UnsupportedError if SGLang cannot sum such a cache at all."""
    if device == "cpu":
        raise UnsupportedError(f"{FLAG}: got it with --device cpu, want it off: SGLang computes checksums only on a GPU")
    if has_latents and "fp4" in cache_type:
        raise UnsupportedError(f"{FLAG}: got it with a 4-bit MLA cache, want it off: SGLang would checksum it as an 8-bit one")


def check_alike(states: Collection[str]) -> None:
    """Raises UnsupportedError unless SGLang 0.5 can sum these kinds of state."""
    if not any(set(states) <= alike for alike in _ADDRESSED_ALIKE):
        raise UnsupportedError(
            f"{FLAG}: got it with the state {', '.join(states)}, want it off or SGLang 1.0: "
            "this SGLang would checksum other requests' state"
        )


def pages_of_request(original: Callable[..., Any], scheduler: Any, req: Any, *args: Any, **more: Any) -> Any:
    """Wraps the call that precedes each sum, and passes the request's span on to `compute`."""
    span = vars(req).pop("kvferry_span", None)  # only once: later, the rows after the prompt hold generated tokens
    if span is None:
        return original(scheduler, req, *args, **more)
    req.expected_kv_checksum = 0  # 0.5.21 would compare it again after a retraction
    scheduler.kv_checksum_computer.kvferry_span = span
    return original(scheduler, req, span.length)


def compute(original: Callable[..., int], computer: Any, pages: Any, *states: Any, **more: Any) -> int:
    """Wraps SGLang's sum."""
    span = vars(computer).pop("kvferry_span", None)
    if span is None:
        return original(computer, pages, *states, **more)
    return original(computer, *span.checksums.select(span, pages, *states, *more.values()))


def _last(indices: Any, count: int) -> Any:
    return indices[max(0, len(indices) - count) :]


def _clear(page: Any, used: int) -> None:
    """Sets the rows of a page to 0, from row `used` on. Interleaved scales have two axes for the row."""
    if page.ndim == 3:
        page[used:] = 0
    else:
        run, row = divmod(used, page.shape[1])
        page[run, row:] = 0
        page[run + 1 :] = 0


def _layout(held: Sequence[Part], page_tokens: int, version: str) -> int:
    """Returns a positive int64 that is equal on ranks whose pages hold the same bytes in the same order."""
    found: list[Any] = [version, page_tokens]
    for part in held:
        array = next(iter(part.arrays.values()))
        found.append((part.component.name, part.component.window, list(part.arrays), part.head_low, tuple(array.shape[1:])))
    return int.from_bytes(identity.digest(repr(found).encode())[:8], "little") >> 1 | 1
