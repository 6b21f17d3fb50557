"""Compiles the native library. As a program, it does so for a package that is imported from its source tree."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

NAME = "libkvferry.so"
ZIG = "ziglang==0.17.1"  # the C compiler of a machine that has none
# Warnings are errors only in scripts/c-checks, so that a newer compiler cannot break an installation.
FLAGS = ("-std=c23", "-O2", "-Wall", "-shared", "-fPIC", "-pthread", "-fvisibility=hidden")


def own_compiler() -> list[str]:
    """Returns the command of the machine's C compiler, or nothing."""
    commands = [shlex.split(os.environ["CC"])] if os.environ.get("CC") else [["gcc"], ["cc"]]
    return next((command for command in commands if shutil.which(command[0])), [])


def build(sources: Path, library: Path, flags: Sequence[str] = ()) -> None:
    """Compiles the files of a folder, and replaces the library at once: a process may have the old one loaded."""
    compiler = own_compiler() or [sys.executable, "-m", "ziglang", "cc", "-mcpu=baseline"]  # or Zig compiles for this machine's CPU
    partial = library.with_suffix(f".{os.getpid()}.so")
    library.parent.mkdir(parents=True, exist_ok=True)
    if subprocess.run([*compiler, *FLAGS, *flags, "-o", partial, *sorted(sources.glob("*.c"))]).returncode != 0:
        remedy = "It needs C23, as in GCC 16. Without that, install a wheel from `make wheels`"
        sys.exit(f"kvferry: {' '.join(compiler)} cannot compile the native library, see above. {remedy}")
    partial.replace(library)


if __name__ == "__main__":
    python = Path(__file__).parent.parent
    build(python / "native", python / "kvferry" / "bin" / NAME)
