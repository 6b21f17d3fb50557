"""Nodes that change bytes on their way, while a test asks for that."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from .fault import COPIES, FUNCTION, beginning_with, build_copying, in_place_of
from .lab import ROOT, Workplace

_VARIABLE = "DAMAGE_FILE"
# After each copy, this inverts as many bytes of its first row as that file has.
_DAMAGE = """
	defer func() {
		if file, err := os.Stat(os.Getenv("VARIABLE")); err == nil && len(rows) > 0 {
			for at := range min(uint64(file.Size()), rows[0].Bytes) {
				*(*byte)(unsafe.Add(rows[0].Target, at)) ^= 0xff
			}
		}
	}()
""".replace("VARIABLE", _VARIABLE)


class Damage:
    """Switches the damage on and off."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self.environment = {_VARIABLE: str(file)}  # for the servers

    @contextlib.contextmanager
    def of(self, count: int) -> Iterator[None]:
        """Changes this many bytes of each write."""
        self._file.write_bytes(bytes(count))
        try:
            yield
        finally:
            self._file.unlink()


@contextlib.contextmanager
def nodes(lab: Workplace) -> Iterator[Damage]:
    """Gives such nodes to the servers that start in the meantime."""
    folder = lab.scratch()
    source = beginning_with(ROOT / COPIES, FUNCTION, _DAMAGE).replace("package memcopy\n", 'package memcopy\n\nimport "os"\n')
    with in_place_of(lab.program_path, build_copying(ROOT, folder / "kvferry", {COPIES: source})):
        yield Damage(folder / "damage")
