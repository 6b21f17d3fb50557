"""Manages the vLLM servers that the tests share."""

from __future__ import annotations

import functools
import os
import signal
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from serve.environment import Release

from .. import servers, tiny
from ..lab import TESTS, Workplace
from .servers import KVFERRY, LONGEST, ON_CPU, Pair, Role, Server, cpu_environment, launch

OBSERVED = KVFERRY | {"kv_connector_module_path": "engines.vllm.observed", "kv_load_failure_policy": "fail"}
# vLLM serves the paths that reset caches and change weights only with these.
ADMINISTERED = {"VLLM_SERVER_DEV_MODE": "1", "VLLM_ALLOW_RUNTIME_LORA_UPDATING": "1"}


class Lab(Workplace):
    """Starts servers when a test asks for them, and keeps them for the next test that asks for the same."""

    longest = LONGEST  # the servers' --max-model-len
    attention: Sequence[str] = ()  # the options that a model needs which is none of `tiny_role`

    def __init__(self, folder: Path, site: Path, release: Release) -> None:
        super().__init__(folder, site, release)
        self._running: dict[str, Server] = {}
        self._roles: dict[str, Role] = {}

    def environment(self) -> dict[str, str]:
        """Returns the environment variables for subprocesses."""
        return self.host_environment()

    def host_environment(self) -> dict[str, str]:
        """Returns the environment variables for subprocesses that need no device."""
        return cpu_environment([self.site, *self.release.path, TESTS], self.folder)

    def options(self) -> Sequence[str]:
        """Returns the options that all servers have."""
        return ON_CPU

    @functools.cache  # noqa: B019 - the only instance lives as long as the program
    def tiny(self, kind: str, seed: int = 0) -> tiny.Tiny:
        """Returns a tiny model."""
        return tiny.Tiny(kind, self.scratch(), seed)

    def tiny_role(self, kind: str, **fields: Any) -> Role:
        """Returns the settings of a server for tiny_pairs.py. fields: of Role."""
        fields["options"] = ("--skip-tokenizer-init", *fields.get("options", ()))
        fields["environment"] = ADMINISTERED | fields.get("environment", {})
        return Role(self.tiny(kind).folder, **{"connector": OBSERVED, "answer_tokens": tiny.TOKENS, **fields})

    def program(self, module: str, *arguments: str, path: Sequence[Path] = (), **settings: Any) -> str:
        """Runs a module as `Workplace.program` does, but keeps vLLM's log out of its output."""
        return super().program(module, *arguments, path=path, **settings | {"VLLM_LOGGING_LEVEL": "ERROR"})

    def pair(self, prefill: Role, decode: Role, name: str = "") -> Pair:
        """Returns running servers, and reuses those whose Role is unchanged. Pairs with other names keep running."""
        return Pair(*self.servers(name, prefill, decode))

    def servers(self, name: str, prefill: Role, *decodes: Role) -> list[Server]:
        """Is `pair` for any number of decode servers."""
        wanted = {f"{name} prefill".strip(): ("prefill", prefill)}
        wanted |= {f"{name} decode {at or ''}".strip(): ("decode", role) for at, role in enumerate(decodes)}
        for server, (_, role) in wanted.items():
            if server in self._running and (self._roles[server] != role or not self._running[server].process.alive()):
                self._running.pop(server).process.stop()
            self._roles[server] = role
        servers.start({server: functools.partial(self.launch, server, *each) for server, each in wanted.items()}, self._running)
        return [self._running[server] for server in wanted]

    def launch(self, name: str, side: str, role: Role) -> Server:
        """Starts a server that the caller must stop."""
        return launch(name, side, role, self.options(), self.environment(), self.scratch())

    def retire(self, server: Server) -> None:
        """Stops a running server cleanly, as a scale-down does, and waits until it has exited."""
        os.kill(server.process.pid, signal.SIGTERM)
        server.wait_for_exit()
        self._running.pop(server.process.name).process.stop()

    def running(self) -> list[Server]:
        """Returns the servers that tests have left."""
        return list(self._running.values())

    def run(self, test: Callable[[Lab], str]) -> str:
        """Runs a test, which fails too if it leaves a dead server behind."""
        summary = test(self)
        for server in self._running.values():
            server.check_alive()
            self.verdicts.count(server.process.log)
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
