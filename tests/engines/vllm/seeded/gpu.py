"""A GPU that runs its queue when the seed says so, and a model that checks every row that it reads.

A row holds a tag of the whole prefix that it was computed from.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate, islice

from kvferry.vllm.cache.groups import Group

from ..caches import BLOCK
from . import Wrong

# A row that the other connector has failed to load, or that was computed from one. vLLM reads such rows before it learns of that.
UNLOADED = "unloaded"

Memory = dict[int, list[object]]  # the rows of each block


def tags(tokens: Sequence[int]) -> list[int]:
    """Returns the right row for each token."""
    return list(accumulate(tokens, lambda before, token: hash((before, token))))


def spans(begin: int, end: int) -> Iterator[tuple[int, slice, slice]]:
    """Yields the place of each block that has some of these tokens, their rows in it, and their positions in the request."""
    for place in range(begin // BLOCK, -(-end // BLOCK)) if begin < end else ():
        first = place * BLOCK
        low, high = max(begin, first), min(end, first + BLOCK)
        yield place, slice(low - first, high - first), slice(low, high)


@dataclass(frozen=True)
class Task:
    """What a step computes for one request."""

    name: str
    truth: Sequence[int]  # the right row for each token
    begin: int
    end: int
    tables: Sequence[Sequence[int]]  # its blocks, by cache group
    sampled: Sequence[int]

    def first_read(self, group: Group) -> int:
        """Returns the first token whose row or state the step reads."""
        if group.window is None:
            return max(0, self.begin - 1)
        return max(0, self.begin - group.window) if group.window else 0


@dataclass(frozen=True)
class Event:
    """Follows the work that was queued when it was made."""

    gpu: Gpu
    at: int

    def has_passed(self) -> bool:
        return self.gpu.ran >= self.at


class Gpu:
    """The memory and the stream of one rank."""

    def __init__(self, groups: Sequence[Group], drafts: bool) -> None:
        self.queued = self.ran = 0
        self.rows: Memory = defaultdict(lambda: [None] * BLOCK)
        self.draft_rows: Memory = defaultdict(lambda: [None] * BLOCK)
        self.memories = [self.rows, self.draft_rows] if drafts else [self.rows]
        self._groups = groups
        self._queue: deque[tuple[Callable[[], None], Callable[[], Iterable[int]]]] = deque()

    def put(self, work: Callable[[], None], blocks: Callable[[], Iterable[int]]) -> None:
        """Queues work. blocks: returns those that it reads or writes."""
        self._queue.append((work, blocks))
        self.queued += 1

    def run(self) -> None:
        """Runs the next work, if there is any."""
        if self._queue:
            self._queue.popleft()[0]()
            self.ran += 1

    def mark(self) -> Event:
        return Event(self, self.queued)

    def used_after(self, event: Event) -> set[int]:
        """Returns the blocks of the queued work that an event does not wait for."""
        return {block for _, blocks in islice(self._queue, max(0, event.at - self.ran), None) for block in blocks()}

    def zero(self, blocks: Sequence[int]) -> None:
        def work() -> None:
            for memory in self.memories:
                memory.update({block: [0] * BLOCK for block in blocks})

        self.put(work, lambda: blocks)

    def copy(self, pairs: Sequence[tuple[int, int]]) -> None:
        """Queues copies, each from a source to a target block."""

        def work() -> None:
            for memory in self.memories:
                memory.update({target: list(memory[source]) for source, target in pairs})

        self.put(work, lambda: (block for pair in pairs for block in pair))

    def compute(self, memory: Memory, tasks: Sequence[Task]) -> None:
        """Queues a forward pass of the model that has this memory."""

        def work() -> None:
            for task in tasks:
                for group, table in zip(self._groups, task.tables, strict=True):
                    (_advance if group.window is None else _attend)(memory, task, group, table)

        self.put(work, lambda: self._blocks(tasks))

    def touch(self, tasks: Sequence[Task]) -> None:
        """Queues work that uses the blocks of a step, and changes no row."""
        self.put(lambda: None, lambda: self._blocks(tasks))

    def _blocks(self, tasks: Sequence[Task]) -> Iterator[int]:
        for task in tasks:
            for group, table in zip(self._groups, task.tables, strict=True):
                yield from (table[place] for place, _, _ in spans(task.first_read(group), task.end))


def _attend(memory: Memory, task: Task, group: Group, table: Sequence[int]) -> None:
    is_spoiled = False
    for place, rows, tokens in spans(task.first_read(group), task.begin):
        got, want = memory[table[place]][rows], task.truth[tokens]
        if got != want:
            if any(row not in (right, UNLOADED) for row, right in zip(got, want, strict=True)):
                raise Wrong(f"{task.name} reads a wrong row among the tokens {tokens.start} to {tokens.stop}")
            is_spoiled = True
    for place, rows, tokens in spans(task.begin, task.end):
        memory[table[place]][rows] = [UNLOADED] * (rows.stop - rows.start) if is_spoiled else task.truth[tokens]


def _advance(memory: Memory, task: Task, group: Group, table: Sequence[int]) -> None:
    if task.begin and memory[table[(task.begin - 1) // BLOCK]][0] != task.truth[task.begin - 1]:
        raise Wrong(f"{task.name} reads a wrong state after {task.begin} tokens")
    memory[table[(task.end - 1) // BLOCK]] = [task.truth[task.end - 1]] * BLOCK
