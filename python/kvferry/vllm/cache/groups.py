"""What vLLM keeps of a request in each of its cache groups."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Group:
    """Layers that have the same blocks."""

    block_tokens: int  # that one rank keeps in a block
    window: int | None = 0  # the last tokens of a prompt, which decode needs; 0: all; None: one block of state instead
    chunked: bool = False  # the window begins at the last multiple of its size
    ranks: int = 1  # that take turns in keeping the tokens
    scratch: int = 0  # blocks after that of the state, for draft tokens
    replayed: bool = False  # the prefix cache leaves the window out, and vLLM computes it again after a hit
    is_ring: bool = False  # its one block has the last rows of attention, and not the state of a Mamba layer

    @property
    def stripe(self) -> int:
        """The tokens of a request that one block number stands for."""
        return self.block_tokens * self.ranks

    @property
    def is_mamba(self) -> bool:
        """Whether it has the state of Mamba or linear attention."""
        return self.window is None and not self.is_ring

    def first(self, length: int) -> int:
        """Returns the first token of a prompt that decode needs."""
        if not self.window:
            return 0
        return length - length % self.window if self.chunked else max(0, length - self.window)

    def blocks(self, length: int, running: int = 0) -> int:
        """Returns the blocks that a prompt takes at most. running: its tokens in steps that have not ended."""
        if self.window is None:
            return 1 + self.scratch + bool(running)
        every = -(-length // self.stripe)
        return min(every, -(-(self.window + running) // self.stripe) + 1) if self.window else every
