"""Builds what the measurement needs, and starts it in SGLang's environment."""

from __future__ import annotations

import argparse
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

from serve import environment, interpreter, sglang

HERE = Path(__file__).parent
ROOT = HERE.parent.parent


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/time-rooms")
    parser.add_argument("--alone", action="store_true", help="without SGLang's scheduler")
    parser.add_argument("--rooms", type=int, default=16, help="of each kind (default: 16)")
    given = parser.parse_args()
    if given.rooms < 1:
        parser.error(f"--rooms: got {given.rooms}, want at least 1")
    interpreter.enter(parser.prog, "timing", ("3.11",))  # the meter reads this version's lock
    python = environment.python_of(environment.make(sglang.NEEDS["cpu"]))
    with tempfile.TemporaryDirectory(prefix="kvferry-") as folder:
        compiler = ["gcc", "-O2", "-Wall", "-shared", "-fPIC", f"-I{sysconfig.get_path('include')}"]
        for command in (
            [sys.executable, "python/wheel/build_library.py"],
            ["go", "build", "-o", f"{folder}/card", "./tests/support/timednode"],
            ["go", "build", "-o", f"{folder}/shm", "./cmd/kvferry"],
            [*compiler, "-o", f"{folder}/timed.so", f"{HERE}/gpu.c", f"{HERE}/meter.c"],
            [str(python), "-m", "timing.rooms", folder, str(given.rooms), "alone" if given.alone else "scheduler"],
        ):
            if code := subprocess.run(command, cwd=ROOT).returncode:
                return code
    return 0


if __name__ == "__main__":
    sys.exit(main())
