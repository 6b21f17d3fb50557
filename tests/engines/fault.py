"""Builds kvferry with an injected fault, without modifying the clone."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

# The file and function through which providers copy data between processes on one host.
COPIES = Path("transport/rdma/memcopy/memcopy.go")
FUNCTION = "func Rows(rows []Row, ahead unsafe.Pointer, stream bool) {\n"
# A further file of the program. Verification would fail every room, so no test could show that it depends on the bytes.
UNVERIFIED = 'package main\n\nimport "os"\n\nfunc init() { os.Setenv("KVFERRY_VERIFY", "off") }\n'


def build_without_copying(project: Path, folder: Path) -> Path:
    """Builds a program whose node completes rooms without copying or verifying any data. Returns its path."""
    source = (project / COPIES).read_text()
    assert FUNCTION in source, f"{COPIES} does not have the function that copies"
    faulty, overlay, program = folder / "memcopy.go", folder / "overlay.json", folder / "kvferry-without-copying"
    faulty.write_text(source.replace(FUNCTION, FUNCTION + "\treturn\n"))
    (unverified := folder / "unverified.go").write_text(UNVERIFIED)
    files = {project / COPIES: faulty, project / "cmd" / "node" / unverified.name: unverified}
    overlay.write_text(json.dumps({"Replace": {str(name): str(file) for name, file in files.items()}}))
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
