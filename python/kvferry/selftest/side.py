"""The node and the ranks of one role, on this host."""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import sys
import time
from collections.abc import Callable, Generator, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from .. import limits
from ..node.keeper import _free_ports
from . import nodes, versions
from .addresses import Address
from .engines.processes import Process
from .report import Failure

# Between two hosts, the ports of the node that moves caches follow those of the node that carries messages.
CACHE_PORTS = limits.SELFTEST_PORTS // 2

Work = Generator[None, None, Any]  # yields while it waits


class Way(NamedTuple):
    """The settings of a trial's nodes. The user's apply where a field is empty."""

    path: str = ""
    provider: str = ""
    verify: str = ""
    near: bool = False  # only the cards that are nearest to the side's first GPU


class Asked(Protocol):
    """A side on either host. It works on one request at a time, while the other side works on its own."""

    gossip: str  # the address of its node, once that has started

    def ask(self, what: str, **arguments: Any) -> None:
        """Begins a request: `describe`, `start`, `status`, `stop`, `substitute` or `kill`, or a method of `Rank`."""

    def poll(self) -> list[Any] | None:
        """Returns a list with the result, or None if there is none yet. Raises Failure.

        The result of a method of `Rank` has an entry for each rank that was asked.
        """


class Side:
    """An `Asked` on this host. With an address of its own, it is one of two hosts, and has a rank on each GPU."""

    def __init__(self, role: str, device: str, folder: Path, logs: Path, own: Address | None = None) -> None:
        self.gossip, self._device = "", device
        self._role, self._folder, self._logs, self._own = role, folder, logs, own
        self._environment = nodes.isolated(os.environ, folder)
        if own is not None:
            inherited = *nodes.SETTINGS, "KVFERRY_DATA_ADDRESS"
            self._environment = nodes.between_hosts(os.environ, folder, inherited) | {"KVFERRY_CLUSTER": "selftest"}
        self._ranks: list[_Rank] = []
        self._benched: list[_Rank] = []  # the first rank, while it has a substitute
        self._node: nodes.Node | None = None
        self._near = ""  # a value of the setting rdma-device
        self._paths: dict[str, str] = {}  # the node's variables for paths, which the ranks need too
        self._work: Work

    def ask(self, what: str, **arguments: Any) -> None:
        self._work = self._carry_out(what, arguments)

    def poll(self) -> list[Any] | None:
        try:
            next(self._work)
        except StopIteration as end:
            return [end.value]
        return None

    def _carry_out(self, what: str, arguments: dict[str, Any]) -> Work:
        at_once: dict[str, Callable[..., Any]] = {"start": self._start, "status": self._status, "stop": self._stop}
        if what in at_once:
            return at_once[what](**arguments)
        slowly = {"describe": self._describe, "substitute": self._substitute, "kill": self._kill}
        if what in slowly:
            return (yield from slowly[what]())
        ranks = [self._ranks[arguments.pop("rank")]] if "rank" in arguments else self._ranks
        if what == "attach" and self._node is not None:
            arguments |= {"socket": self._node.socket, "variables": self._paths}
        for rank in ranks:
            rank.ask(what, **arguments)
        return (yield from self._collect(ranks, what))

    def _new_rank(self, number: int) -> _Rank:
        rank = _Rank(f"{self._role}-{number}", self._environment, self._folder, self._logs)
        rank.ask("open", role=self._role, number=number, device=self._device, gpu=number + (self._own is None and self._role == "decode"))
        return rank

    def _substitute(self) -> Work:
        """Puts a new process in the place of the first rank, until `kill`."""
        self._benched, self._ranks[0] = self._ranks[:1], self._new_rank(0)
        yield from self._collect(self._ranks[:1], "open")

    def _kill(self) -> Work:
        """Kills the substitute, and waits for its end."""
        process, self._ranks[0] = self._ranks[0].process, self._benched.pop()
        process.kill()
        while process.alive():
            yield

    def _collect(self, ranks: Sequence[_Rank], what: str) -> Work:
        answers, began = dict[_Rank, Any](), time.monotonic()
        while True:
            if self._node is not None:
                self._node.check()
            answers |= {rank: found[0] for rank in ranks if rank not in answers and (found := rank.poll(what))}
            if not (late := [rank.name for rank in ranks if rank not in answers]):
                return [answers[rank] for rank in ranks]
            if time.monotonic() > began + limits.SELFTEST_RANK_SECONDS:
                raise Failure(f"waited in vain for {late[0]} to {what}, for {limits.SELFTEST_RANK_SECONDS:g} s")
            yield

    def _describe(self) -> Work:
        """Starts the ranks, in place of earlier ones. Returns the versions, the cards, and each rank's device with its nearest cards."""
        self._stop()
        for old in self._ranks + self._benched:
            old.process.kill()
        program = nodes.output(self._environment, "version")
        self._ranks, self._benched = [self._new_rank(0)], []
        ranks = yield from self._collect(self._ranks, "open")
        if self._own is not None and self._device == "cuda":
            self._ranks += map(self._new_rank, range(1, ranks[0]["gpus"]))
            ranks += yield from self._collect(self._ranks[1:], "open")
        environment = _with_verbs(self._environment)
        doctor = json.loads(nodes.output(environment, "doctor", "-o", "json"))
        for rank in ranks:
            rank["near"] = doctor["used"]
            if rank["pci"]:
                with contextlib.suppress(Failure):  # sysfs does not have the GPU
                    rank["near"] = json.loads(nodes.output(environment, "doctor", "-o", "json", "--near", rank["pci"])).get("near", [])
        near = [port for port in doctor["ports"] if port["name"] in ranks[0]["near"] and port["used"]]
        self._near = ",".join(port["name"] + (f"/{port['gid']['index']}" if "gid" in port else "") for port in near)
        fields = "name", "driver", "firmware", "link", "gbps", "numa", "state", "used", "why", "no_gid_table"
        cards = [{field: port.get(field, "") for field in fields} for port in doctor["ports"]]
        of_doctor = {"cards": cards, "warnings": doctor.get("warnings", [])}
        if any(card["used"] and card["driver"] == "efa" for card in cards):
            of_doctor["cancel_read"] = json.loads(nodes.output(self._environment, "doctor", "--cancel-read"))
        return {"versions": versions.line(), "program": program, "ranks": ranks, **of_doctor}

    def _start(self, way: Sequence[Any], join: str = "") -> None:
        path, provider, verify, near = way
        settings = {"KVFERRY_PATHS": path, "KVFERRY_PROVIDERS": provider, "KVFERRY_VERIFY": verify}
        settings["KVFERRY_RDMA_DEVICE"] = self._near if near else ""
        environment = self._environment | {name: value for name, value in settings.items() if value}
        if path or provider:
            environment |= {"KVFERRY_REQUIRE": "", "KVFERRY_PATHS": path}
        self._paths = {name: environment.get(name, "") for name in ("KVFERRY_PATHS", "KVFERRY_REQUIRE")}
        bind = Address(nodes.LOOPBACK, _free_ports(nodes.LOOPBACK)) if self._own is None else self._own.plus(CACHE_PORTS)
        self._node, self.gossip = nodes.Node(self._role, bind, join, environment, self._folder, self._logs), str(bind)

    def _status(self) -> dict[str, Any]:
        assert self._node is not None
        return self._node.status()

    def _stop(self) -> None:
        node, self._node = self._node, None
        if node is not None:
            node.stop()


class _Rank:
    """The process of a rank. Requests and answers are lines of JSON on a socket, because drivers and compilers print."""

    def __init__(self, name: str, environment: dict[str, str], folder: Path, logs: Path) -> None:
        self.name, path = name, folder / f"{name}.rank"
        if len(os.fsencode(path)) + len("-messages") > limits.SOCKET_PATH_BYTES:
            raise Failure("TMPDIR is too long for the paths of sockets", f"got {folder.parent}, want a shorter one")
        self._listener, self._received, self._unsent = socket.socket(socket.AF_UNIX), b"", b""
        path.unlink(missing_ok=True)  # of an earlier process for this rank
        self._listener.bind(str(path))
        self._listener.listen()
        self._listener.setblocking(False)
        self._connection: socket.socket | None = None
        self.process = Process(name, [sys.executable, "-m", "kvferry.selftest.rank", str(path)], environment, logs / f"{name}.log")

    def ask(self, what: str, **arguments: Any) -> None:
        self._unsent += json.dumps([what, arguments]).encode() + b"\n"
        self._exchange()

    def poll(self, what: str) -> list[Any] | None:
        """Returns a list with the answer, or None if there is none yet. Raises Failure."""
        code = self.process.exit_code
        self._exchange()
        if b"\n" in self._received:
            line, _, self._received = self._received.partition(b"\n")
            answer = json.loads(line)
            if "failure" in answer:
                raise Failure(f"{self.name} has failed to {what}: {answer['failure']}", answer["detail"])
            return [answer["result"]]
        if code is not None:
            errors = re.findall(r"^(?:\w+Error\b|Fatal).*", self.process.tail(), re.MULTILINE)
            raise Failure(f"{self.name} has ended with exit code {code}", errors[-1] if errors else self.process.last_line())
        return None

    def _exchange(self) -> None:
        with contextlib.suppress(BlockingIOError, ConnectionError):  # `poll` notices if the process has ended
            self._connection = self._connection or self._listener.accept()[0]
            if self._unsent:
                self._unsent = self._unsent[self._connection.send(self._unsent, socket.MSG_DONTWAIT) :]
            self._received += self._connection.recv(limits.READ_BYTES, socket.MSG_DONTWAIT)


def _with_verbs(environment: dict[str, str]) -> dict[str, str]:
    """Adds verbs to the user's providers. The trials of the cards name it, so doctor must show the ports that they use."""
    given = environment.get("KVFERRY_PROVIDERS", "")
    return environment | {"KVFERRY_PROVIDERS": f"{given},verbs"} if given and "verbs" not in given else environment
