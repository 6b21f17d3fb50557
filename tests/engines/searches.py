"""Checks that `kvferry room` finds the requests of a client's ID, and calls all others similar."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any


def finds(program: Path, log: str, name: str, *, rooms: int, similar: bool = False) -> set[str]:
    """Raises unless a search at the node that has written a log gives so many rooms. Returns their request IDs."""
    address = re.findall(r'serving HTTP.*"address": ?"([^"]+)"', log)[-1]
    done = subprocess.run([program, "room", name, "--address", address, "-o", "json"], capture_output=True, text=True, check=False)
    answer: dict[str, Any] = json.loads(done.stdout)
    names = {entry["request_id"] for entry in answer["rooms"]}
    got = len({entry["room"] for entry in answer["rooms"]}), answer.get("similar", False)
    assert got == (rooms, similar), f"{name}: got {got[0]} rooms with the IDs {names}, similar: {got[1]}; want {rooms} and {similar}"
    return names
