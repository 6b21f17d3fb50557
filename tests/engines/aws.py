"""Puts the program kvferry on hosts with EFA's cards, through the stand-in in tests/support/efatest."""

from __future__ import annotations

import json
import shlex
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .report import Skip

_UNAVAILABLE = 77  # the exit code of the stand-in's tool


class Fabric:
    """Hosts whose cards reach each other. Raises Skip if this machine cannot run them."""

    def __init__(self, folder: Path) -> None:
        probe = subprocess.run(["unshare", "-m", "true"], capture_output=True, text=True, check=False)
        if probe.returncode:
            raise Skip(f"a host with EFA needs a mount namespace: {probe.stderr.strip()}")
        self.folder = folder
        build = ["go", "build", "-trimpath", "-o", str(folder / "hosts"), "./tests/support/efatest/hosts"]
        subprocess.run(build, cwd=Path(__file__).parents[2], check=True)

    def ask(self, *arguments: str) -> Any:
        """Returns the answer of the stand-in's tool."""
        done = subprocess.run([self.folder / "hosts", self.folder / "fabric", *arguments], capture_output=True, text=True, check=False)
        if done.returncode == _UNAVAILABLE:
            raise Skip(done.stderr.strip())
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)


class Host:
    """A new host. Its `program` is a script that runs the given one there."""

    def __init__(self, fabric: Fabric, kind: str, program: Path | str, gpus: Sequence[str] = ()) -> None:
        added = fabric.ask("add", kind, *gpus)
        self._fabric = fabric
        self._number = str(added["Number"])
        self.cards: list[str] = added["Cards"]
        self.program = fabric.folder / f"on-host-{self._number}"
        self.program.write_text(f'#!/bin/sh\nLD_PRELOAD= exec {shlex.join([*added["Prefix"], str(program)])} "$@"\n')
        self.program.chmod(0o700)

    def counted(self, counter: str) -> list[int]:
        """Returns a field of efatest.Counters for each card."""
        return [card[counter] for card in self._fabric.ask("counters", self._number)]

    def fail_reads(self) -> None:
        self._fabric.ask("fail-reads", self._number)
