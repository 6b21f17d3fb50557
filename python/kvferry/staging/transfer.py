"""Code shared by the sending and receiving sides of a staged room."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Protocol

from ..client import Engine
from ..device.copier import Copier
from ..room import Pages
from .pool import Pool
from .reservations import Reservations
from .room import StagedRoom


@dataclass(frozen=True)
class Resources:
    """The resources that transfers share. Only one transfer uses them at a time."""

    node: Engine  # the engine attached with the pool's pages
    pool: Pool
    reservations: Reservations
    copier: Copier


class Transfer(Protocol):
    """One side of a staged room."""

    room: StagedRoom  # as the engine sees it

    def fit(self) -> None:
        """Records that the pool has space for the request."""

    def take(self, staged: list[int]) -> None:
        """Accepts the request's staging pages."""

    def look(self) -> bool:
        """Updates the room from the node's room, and reports whether the staging pages are free."""

    def abort(self, reason: str) -> None:
        """Fails the engine's room at once and notifies the node."""


def own_slot(pool: Pool, slot: int) -> int:
    """Returns the engine's slot number. Raises ValueError if it is out of range."""
    if pool.state is not None and not 0 <= slot < pool.state.engine_pages:
        raise ValueError(f"slot: got {slot}, want 0 to {pool.state.engine_pages - 1}")
    return slot


def own_pages(pool: Pool, pages: Pages) -> list[int]:
    """Returns the engine's page numbers. Raises ValueError if they are out of range or first_token is unaligned."""
    numbers: Any = pages.numbers
    found = numbers.tolist() if hasattr(numbers, "tolist") else list(numbers)
    section = pool.sections.get(pages.window)
    if section is not None and found and not 0 <= min(found) <= max(found) < section.engine_pages:
        raise ValueError(f"pages: got {min(found)} to {max(found)}, want 0 to {section.engine_pages - 1}")
    if pages.first_token % pool.page_tokens:
        raise ValueError(f"first_token: got {pages.first_token}, want a multiple of the {pool.page_tokens} tokens of a page")
    return found
