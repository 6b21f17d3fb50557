"""Builds kvferry with an injected fault, without modifying the clone."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

# The file and function through which providers copy data between processes on one host.
COPIES = Path("transport/rdma/memcopy/memcopy.go")
FUNCTION = "func Rows(rows []Row, ahead unsafe.Pointer, stream bool) {\n"
# The file and function that let engines pass a cache in an outbox in host memory, which no node copies.
_OUTBOXES = Path("pairing/paths/paths.go")
_WHY_COPIED = "func WhyCopied(source, target Memory) string {\n"
# A further file of the program. Verification would fail every room, so no test could show that it depends on the bytes.
UNVERIFIED = 'package main\n\nimport "os"\n\nfunc init() { os.Setenv("KVFERRY_VERIFY", "off") }\n'


def build_without_copying(project: Path, folder: Path) -> Path:
    """Builds a program whose node completes rooms without copying or verifying any data. Returns its path."""
    sources = {COPIES: beginning_with(project / COPIES, FUNCTION, "\treturn\n"), Path("cmd/node/unverified.go"): UNVERIFIED}
    return build_copying(project, folder / "kvferry-without-copying", sources)


def beginning_with(file: Path, function: str, code: str) -> str:
    """Returns the source of a file, with code at the start of a function."""
    source = file.read_text()
    assert function in source, f"{file} does not have {function}"
    return source.replace(function, function + code)


def build_copying(project: Path, program: Path, sources: Mapping[Path, str]) -> Path:
    """Builds a program with other sources for some files. Its node copies the ring, so that a fault in COPIES reaches the cache."""
    copied = beginning_with(project / _OUTBOXES, _WHY_COPIED, '\treturn "a test wants the copy"\n')
    overlay, files = program.with_name("overlay.json"), {}
    for name, source in {**sources, _OUTBOXES: copied}.items():
        faulty = program.with_name(name.name)
        faulty.write_text(source)
        files[str(project / name)] = str(faulty)
    overlay.write_text(json.dumps({"Replace": files}))
    # Use the wheel's build flags, so that Go can take the unchanged packages from its build cache.
    command = ["go", "build", "-trimpath", "-ldflags", "-s -w", "-overlay", str(overlay), "-o", str(program), "./cmd/node"]
    subprocess.run(command, cwd=project, check=True)
    return program


@contextlib.contextmanager
def in_place_of(program: Path, other: Path) -> Iterator[None]:
    """Temporarily replaces the program that servers start as their node. Running nodes are not affected."""
    own = program.with_name("kvferry-own")
    program.rename(own)
    try:
        shutil.copy2(other, program)
        yield
    finally:
        own.replace(program)
