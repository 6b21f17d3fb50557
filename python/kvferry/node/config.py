"""Asks the program kvferry about a node's settings."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Mapping
from typing import Any

from .. import limits
from . import program
from .keeper import NodeError


def given() -> dict[str, Any]:
    """Returns the settings that the user has given a server's node, in variables or in a file. The node reads them itself.

    There are none if the server starts no node. Raises NodeError.
    """
    if os.environ.get("KVFERRY_ENGINE_SOCKET"):
        return {}
    printed = run("print", "-o", "json")
    if printed.returncode:
        raise NodeError(printed.stderr.strip() or f"the program kvferry ended with exit code {printed.returncode}")
    return {s["key"]: s["value"] for s in json.loads(printed.stdout)["settings"] if s["source"] != "default"}


def run(*arguments: str, environment: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Runs `kvferry config`. Raises NodeError."""
    command = [program.path(), "config", *arguments]
    try:
        return subprocess.run(command, capture_output=True, encoding="utf-8", check=False, env=environment, timeout=limits.START_SECONDS)
    except subprocess.TimeoutExpired:
        raise NodeError(f"kvferry config {arguments[0]}: got no answer in {limits.START_SECONDS:g} s: does a disk hang?") from None
    except OSError as e:
        raise NodeError(f"the program kvferry does not run: {e}") from e
