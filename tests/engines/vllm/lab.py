"""Manages the vLLM servers that the tests share."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from pathlib import Path

from .. import servers
from ..environment import Release
from ..lab import Workplace
from .servers import Pair, Role, Server, cpu_environment, launch


class Lab(Workplace):
    """Starts servers when a test asks for them, and keeps them for the next test that asks for the same."""

    def __init__(self, folder: Path, site: Path, release: Release) -> None:
        super().__init__(folder, site, release)
        self._running: dict[str, Server] = {}
        self._roles: dict[str, Role] = {}

    def environment(self) -> dict[str, str]:
        """Returns the environment variables for subprocesses."""
        return cpu_environment([self.site, *self.release.path], self.folder)

    def program(self, module: str, *arguments: str, path: Sequence[Path] = (), **settings: str) -> str:
        """Runs a module as `Workplace.program` does, but keeps vLLM's log out of its output."""
        return super().program(module, *arguments, path=path, **settings | {"VLLM_LOGGING_LEVEL": "ERROR"})

    def pair(self, prefill: Role, decode: Role, name: str = "") -> Pair:
        """Returns running servers, and reuses those whose Role is unchanged. Pairs with other names keep running."""
        wanted = {f"{name} {side}".strip(): (side, role) for side, role in (("prefill", prefill), ("decode", decode))}
        for server, (_, role) in wanted.items():
            if server in self._running and (self._roles[server] != role or not self._running[server].process.alive()):
                self._running.pop(server).process.stop()
            self._roles[server] = role
        servers.start({server: functools.partial(self._start, server, *each) for server, each in wanted.items()}, self._running)
        return Pair(*(self._running[server] for server in wanted))

    def _start(self, name: str, side: str, role: Role) -> Server:
        return launch(name, side, role, self.environment(), self.scratch())

    def run(self, test: Callable[[Lab], str]) -> str:
        """Runs a test, which fails too if it leaves a dead server behind."""
        summary = test(self)
        for server in self._running.values():
            server.check_alive()
        return summary

    def stop(self) -> None:
        """Stops the servers."""
        servers.stop(self._running)

    def abandon(self) -> str:
        """Stops the servers of a failed test, whatever state they are in, and returns the end of their logs."""
        processes = [server.process for server in self._running.values()]
        logs = "\n".join(f"--- {process.log}\n{process.tail()}" for process in processes)
        self.stop()
        return logs
