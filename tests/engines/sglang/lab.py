"""Manages the SGLang servers that the tests share."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from serve.environment import Release

from .. import models
from ..lab import Workplace
from ..models import FOUR_LAYERS
from ..servers import stop
from .servers import Deployment, Pair, Role, Server, cpu_environment, start


def on_cpu(version: str) -> Role:
    """Returns the usual settings of a server on a CPU. There, 0.5.21 can allocate only pages of one token."""
    return Role(page_tokens=1) if version == "0.5.21" else Role()


class Lab(Workplace):
    """Starts servers when a test asks for them, and keeps them for the next test that asks for the same."""

    # A prompt whose chunks take long enough to abort it between them.
    chunked_tokens = 1900

    def __init__(self, folder: Path, site: Path, release: Release) -> None:
        super().__init__(folder, site, release)
        self._running: dict[str, Server] = {}
        self._deployment: Deployment | None = None
        self._pair: Pair | None = None
        self._deployments = 0

    def environment(self) -> dict[str, str]:
        """Returns the environment variables for subprocesses."""
        return cpu_environment([self.site, *self.release.path], self.folder)

    def usual(self) -> Deployment:
        """Returns the deployment that most tests share."""
        role = on_cpu(self.release.version)
        return Deployment(self.model(FOUR_LAYERS), role, role)

    def patched(self, variables: Mapping[str, str] | None = None) -> dict[str, str]:
        """Adds to these variables what a server on a CPU needs for images, or for data-parallel attention."""
        path = f"{(variables or self.environment())['PYTHONPATH']}:{Path(__file__).parent / 'site'}"
        return {**(variables or {}), "PYTHONPATH": path, "TORCHDYNAMO_DISABLE": "1"}

    def tuned(self) -> Path:
        """Returns a model that differs from the usual one only in its weights. Its folder has the same name."""
        folder = self.folder / "tuned" / self.usual().model.name
        models.make(FOUR_LAYERS, folder, seed=1)
        return folder

    def prompts(self, seed: int, lengths: Sequence[int] = models.PROMPT_LENGTHS) -> list[list[int]]:
        """Returns a random prompt of each length, for the usual model."""
        return models.prompts(seed, lengths)

    def pair(self, deployment: Deployment) -> Pair:
        """Returns running servers of the deployment."""
        if self._pair is None or deployment != self._deployment:
            before = self._deployment.servers() if self._deployment else {}
            for name, wanted in deployment.servers().items():
                if name in self._running and before.get(name) != wanted:
                    self._running.pop(name).process.stop()
            self._deployments += 1
            logs = self.folder / f"servers-{self._deployments}"
            logs.mkdir()
            self._pair, self._deployment = None, deployment
            self._pair = start(deployment, self.environment(), logs, self._running)
        return self._pair

    def revived(self, deployment: Deployment) -> Pair:
        """Is `pair`, after starting again those that have ended."""
        for name in [name for name, server in self._running.items() if not server.process.alive()]:
            self._running.pop(name).process.stop()
            self._pair = None
        return self.pair(deployment)

    def running(self) -> list[Server]:
        """Returns the servers that tests have left."""
        return list(self._running.values())

    def run(self, test: Callable[[Lab], str]) -> str:
        """Runs a test, which fails too if it leaves a dead server behind."""
        summary = test(self)
        if self._pair is not None:
            self._pair.check_alive()
            for server in self._running.values():
                self.verdicts.count(server.process.log)
        return summary

    def stop(self) -> None:
        """Stops the servers."""
        self._pair = self._deployment = None
        stop(self._running)

    def abandon(self) -> str:
        """Stops the servers of a failed test, whatever state they are in, and returns the end of their logs."""
        processes = [server.process for server in self._running.values()]
        logs = "\n".join(f"--- {process.log}\n{process.tail()}" for process in processes)
        self.stop()
        return logs
