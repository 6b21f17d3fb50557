"""Fixtures shared by the tests of all engines: folders, models, oracles and subprocesses."""

from __future__ import annotations

import base64
import functools
import re
import secrets
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from serve.environment import Release

from . import models
from .models import Oracle, Shape
from .requests import Answer
from .verdicts import Verdicts

TESTS = Path(__file__).parent.parent
ROOT = TESTS.parent
PATHS = ("ring", "direct", "peer", "fabric")


class Workplace:
    """The folder of one run, and the models cached in it."""

    def __init__(self, folder: Path, site: Path, release: Release) -> None:
        """folder is for models and logs; site has the installed package kvferry; release is the engine under test."""
        self.folder = folder
        self.site = site
        self.release = release
        self.program_log = ""  # standard error of the latest `program` and its nodes
        self.verdicts = Verdicts(folder)
        self.named: Sequence[str] = ()  # the tests that the command line names. Only those run their whole benchmark
        self.path = ""  # that of the running `Check`
        self._paths: dict[object, str | None] = {}  # by server, that of the check for which its node was started; None fits no check

    @property
    def program_path(self) -> Path:
        """The program kvferry that servers start as their node."""
        return self.site / "kvferry" / "bin" / "kvferry"

    def seed(self, seed: int) -> int:
        """Returns a seed for prompts that differs between paths. Otherwise the pages that one path has filled could serve the next."""
        return seed + 1000 * PATHS.index(self.path or "ring")

    def path_variables(self) -> dict[str, str]:
        """Returns the variables for an engine that ends with the running check, and so needs no other path."""
        return {"KVFERRY_PATHS": self.path} if self.path else {}

    def renew_nodes(self, servers: Sequence[Any]) -> bool:
        """Kills the nodes that were started for another path, so that their servers start new ones. Reports whether there were any."""
        others = [server for server in servers if self._paths.get(server, self.path) != self.path]
        for server in others:
            server.node().kill()
        self._paths |= dict.fromkeys(servers, self.path)
        return bool(others)

    def outdate_node(self, server: Any) -> None:
        """Makes the next `renew_nodes` kill a server's node, whatever its path."""
        self._paths[server] = None

    def scratch(self) -> Path:
        """Returns a new folder, which lives as long as the run."""
        return Path(tempfile.mkdtemp(dir=self.folder))

    @functools.cache  # noqa: B019 - the only instance lives as long as the program
    def model(self, shape: Shape) -> Path:
        """Returns the folder of a model."""
        folder = self.folder / f"model-{shape.layers}-{shape.head_size}"
        models.make(shape, folder)
        return folder

    @functools.cache  # noqa: B019
    def oracle(self, model: Path) -> Oracle:
        """Returns the oracle that gives a model's expected answers."""
        return Oracle(model)

    def environment(self) -> dict[str, str]:
        """Returns the environment variables for subprocesses."""
        raise NotImplementedError

    def shared_key(self) -> dict[str, str]:
        """Returns variables with a new key, for servers of two releases or with two temporary folders. Their nodes stay on loopback."""
        key = self.scratch() / "gossip.key"
        key.write_bytes(base64.b64encode(secrets.token_bytes(32)))
        return {"KVFERRY_GOSSIP_KEY_FILE": str(key), "KVFERRY_BIND": "127.0.0.1:0"}

    def program(
        self, module: str, *arguments: str, path: Sequence[Path] = (), base: Mapping[str, str] | None = None, **settings: str
    ) -> str:
        """Runs a module in a subprocess and returns its standard output.

        path: folders to put first in PYTHONPATH. base: takes the place of `environment`. settings: extra variables.
        """
        environment = {**(base or self.environment()), **self.path_variables(), **settings}
        environment["PYTHONPATH"] = ":".join([*map(str, path), environment["PYTHONPATH"], str(TESTS)])
        done = subprocess.run([sys.executable, "-m", module, *arguments], env=environment, check=False, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        self.program_log = done.stderr
        self.verdicts.read(done.stderr)
        return done.stdout.strip()


def request_ids(log: str, role: str) -> list[str]:
    """Returns the request ID of each complete room that a node has logged for a role."""
    return re.findall(rf'room complete.*"request_id": ?"([^"]*)".*"role": ?"{role}"', log)


def wrong(oracle: Oracle, prompts: Sequence[Sequence[int]], answers: Sequence[Answer]) -> list[str]:
    """Compares answers with the oracle's and returns a line for each that differs."""
    return [
        f"prompt of {len(prompt)} tokens: want {want}, got {answer}"
        for prompt, answer in zip(prompts, answers, strict=True)
        if answer.tokens != (want := oracle.answer(prompt))
    ]
