"""Finds a Python for the engines, which have no wheels for the newest. Any Python 3 must be able to read this file."""

import os
import platform
import shutil
import subprocess
import sys

# The versions for which SGLang has wheels, the newest first. vLLM has them too.
OF_ENGINES = ("3.13", "3.12", "3.11")


def enter(command: str, module: str, versions: "tuple[str, ...]" = OF_ENGINES) -> None:
    """Returns if this Python has one of the versions. Otherwise it starts the module again in one that has, or exits."""
    python = find(command, versions)
    if python != sys.executable:
        os.execv(python, [python, "-m", module, *sys.argv[1:]])


def find(command: str, versions: "tuple[str, ...]") -> str:
    """Returns this Python if it has one of the versions, and otherwise one on PATH that has. Exits if there is none."""
    if "{}.{}".format(*sys.version_info) in versions:
        return sys.executable
    for version in versions:
        python = shutil.which("python" + version)
        if python and _runs(python):
            return python
    wanted = " or ".join("python" + version for version in versions)
    remedy = f"uv python install {versions[0]}"
    sys.exit(f"{command}: Python: got {platform.python_version()}, want {wanted} on PATH for the engine. This adds one: {remedy}")


def _runs(python: str) -> bool:
    """pyenv puts all its versions on PATH, but runs only the selected ones."""
    return subprocess.call([python, "-c", ""], stderr=subprocess.DEVNULL) == 0
