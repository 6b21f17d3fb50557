"""Compiles the native library. As a program, it does so for a package that is imported from its source tree."""

from __future__ import annotations

import importlib.util
import os
import platform
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

NAME = "libkvferry.so"
ZIG = "ziglang==0.17.1"  # the C compiler of a machine that has none for C23
# Warnings are errors only in scripts/c-checks, so that a newer compiler cannot break an installation.
STANDARD = "-std=c23"
FLAGS = (STANDARD, "-O2", "-Wall", "-shared", "-fPIC", "-pthread", "-fvisibility=hidden")


def own_compiler() -> list[str]:
    """Returns the command of the machine's compiler of C23, or nothing."""
    commands = [shlex.split(os.environ["CC"])] if os.environ.get("CC") else [["gcc"], ["cc"]]
    return next((command for command in commands if shutil.which(command[0]) and _knows_c23(command)), [])


def _knows_c23(compiler: Sequence[str]) -> bool:
    return subprocess.run([*compiler, STANDARD, "-E", "-xc", os.devnull], capture_output=True).returncode == 0


def _zig() -> list[str]:
    """Returns the command of Zig's compiler. pip and uv install it for a build, unless that is not isolated."""
    if importlib.util.find_spec("ziglang") is None:
        remedy = f"Run `pip install {ZIG}`. Without a network, install a wheel that `make wheels` has built on another machine."
        sys.exit(f"kvferry: C compiler: got none that takes {STANDARD}, want GCC 14 or newer, or Zig. {remedy}")
    machine = sysconfig.get_platform().rpartition("-")[2]  # the wheel's, if it is built for another one
    target = [] if machine.endswith(platform.machine()) else ["-target", f"{machine}-linux-gnu"]
    return [sys.executable, "-m", "ziglang", "cc", *target, "-mcpu=baseline"]  # or Zig compiles for this machine's CPU


def build(sources: Path, library: Path, flags: Sequence[str] = ()) -> None:
    """Compiles the files of a folder, and replaces the library at once: a process may have the old one loaded."""
    compiler = own_compiler() or _zig()
    partial = library.with_suffix(f".{os.getpid()}.so")
    library.parent.mkdir(parents=True, exist_ok=True)
    if subprocess.run([*compiler, *FLAGS, *flags, "-o", partial, *sorted(sources.glob("*.c"))]).returncode != 0:
        remedy = "Set CC to another compiler, or install a wheel from `make wheels`"
        sys.exit(f"kvferry: {' '.join(compiler)} cannot compile the native library, see above. {remedy}")
    partial.replace(library)


if __name__ == "__main__":
    python = Path(__file__).parent.parent
    build(python / "native", python / "kvferry" / "bin" / NAME)
