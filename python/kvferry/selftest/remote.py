"""Lets prefill's host direct the side on decode's.

Their messages travel as the values of rooms, so the user's key and certificates protect them. Those rooms have nodes of their
own, which use TCP: a fault of the cards must not cut the hosts off from each other.
"""

from __future__ import annotations

import contextlib
import ipaddress
import itertools
import json
import os
from pathlib import Path
from typing import Any

from .. import Component, Engine, Layer, Model, Pages, Prefill, Region, Room, State, Tensor, limits
from . import nodes
from .addresses import Address
from .report import Failure, Finding, Report, wait
from .side import CACHE_PORTS, Side

_PAGES = 1024  # more than the messages that are ever under way
_VALUE_BYTES = 4096
_MODEL = Model("selftest-messages", [Component("k", [0], 1, 1, "uint8")])
_OTHER = {"prefill": "decode", "decode": "prefill"}


class Mail:
    """A stream of JSON values in each direction."""

    def __init__(self, role: str, node: nodes.Node) -> None:
        self._node, self._other = node, _OTHER[role]
        self._sender, self._receiver = self._attach("prefill", f"from-{role}"), self._attach("decode", f"to-{role}")
        self._sent, self._asked = (itertools.count(1 if side == "prefill" else 2, 2) for side in (role, self._other))
        self._last: Room | None = None  # that was sent
        self._next: Room | None = None  # to arrive
        self._received = b""

    def is_connected(self) -> bool:
        self._node.check()
        pairs = self._sender.pairs.get(f"to-{self._other}"), self._receiver.pairs.get(f"from-{self._other}")
        return all(pair is not None and pair.ready for pair in pairs)

    def send(self, *message: Any) -> None:
        """Sends a message without waiting."""
        line = json.dumps(message).encode() + b"\n"
        for at in range(0, len(line), _VALUE_BYTES):
            number, value = next(self._sent), line[at : at + _VALUE_BYTES].ljust(_VALUE_BYTES)
            self._last = self._sender.open(number, length=1, limit=limits.SELFTEST_PEER_SECONDS)
            self._sender.chunk(self._last, 1, [Pages([number % _PAGES])], last=True, value=value)

    def flush(self) -> None:
        """Waits briefly for the other host to take what was sent."""
        if self._last is not None and self.is_connected():
            self._last.wait(limits.SELFTEST_SETTLE_SECONDS)

    def poll(self) -> list[Any] | None:
        """Returns the next message, or None if there is none yet. Raises Failure."""
        self._node.check()
        # Only the receiver learns of the other host's end after its last message. The sender may learn of it first.
        pair = self._receiver.pairs.get(f"from-{self._other}")
        connected = pair is not None and pair.ready
        while b"\n" not in self._received:
            if self._next is None:
                number, source = next(self._asked), Prefill(f"from-{self._other}")
                pages = [Pages([number % _PAGES])]
                self._next = self._receiver.receive(number, source, length=1, pages=pages, limit=limits.SELFTEST_PEER_SECONDS)
            if (state := self._next.state) is State.COMPLETE:
                self._received, self._next = self._received + self._next.value, None
            elif state is State.FAILED or not connected:
                raise Failure("the other host has ended its selftest, or cannot be reached", str(self._next.cause or ""))
            else:
                return None
        line, _, self._received = self._received.partition(b"\n")
        return list(json.loads(line))

    def _attach(self, role: Any, instance: str) -> Engine:
        tensors = [Tensor("k", 0, 1, 1, 1, 1, 1, [Layer(0, Region(_PAGES), 0, _PAGES)])]
        options: dict[str, Any] = {"model": _MODEL, "tensors": tensors, "software": "selftest", "value_bytes": _VALUE_BYTES}
        return Engine.attach(self._node.socket, role=role, instance=instance, **options)


def meet(report: Report, role: str, own: Address, peer: Address | None, folder: Path, logs: Path) -> Mail:
    """Starts the node for messages, and waits for the other host's. Raises Failure."""
    environment = nodes.between_hosts(os.environ, folder) | {"KVFERRY_CLUSTER": "selftest-messages"}
    mail = Mail(role, nodes.Node(f"{role}-messages", own, str(peer or ""), environment | {"KVFERRY_PROVIDERS": "tcp"}, folder, logs))
    ports = f"ports {own.port} to {own.port + limits.SELFTEST_PORTS - 1} of {own.ip}"
    if not ipaddress.ip_address(own.ip).is_loopback and not environment.get("KVFERRY_GOSSIP_KEY_FILE"):
        ports += ", which any host may join, because KVFERRY_GOSSIP_KEY_FILE is not set"
    report.add(Finding(f"listening on {ports}", level="progress"))
    report.progress(f"waiting for the selftest at {peer}" if peer else f"waiting for the other host to run the selftest with --peer {own}")
    try:
        wait(lambda: mail.is_connected() or None, "the other host", limits.SELFTEST_PEER_SECONDS)
    except Failure as failure:
        advice = "the hosts must reach each other by TCP and UDP, and have the same key if either has one"
        raise Failure(failure.text, failure.detail or advice) from None
    return mail


class Remote:
    """An `Asked` on the other host. That host also gets each finding."""

    def __init__(self, report: Report, mail: Mail, peer: Address) -> None:
        self.gossip, self._report, self._mail = str(peer.plus(CACHE_PORTS)), report, mail
        report.forward = lambda finding: mail.send("finding", finding)

    def ask(self, what: str, **arguments: Any) -> None:
        self._mail.send("ask", [what, arguments])

    def poll(self) -> list[Any] | None:
        if (message := self._mail.poll()) is None:
            return None
        kind, body = message
        if kind != "answer":
            raise (nodes.Unavailable if kind == "unavailable" else Failure)(*body)
        return [body]

    def end(self) -> None:
        """Tells the other host that the test is over."""
        self._report.forward = lambda finding: None
        self._mail.send("end", None)
        with contextlib.suppress(Failure):
            self._mail.flush()


def follow(report: Report, mail: Mail, side: Side, timed: bool) -> None:
    """Carries out the other host's requests, and prints its findings, until it ends the test. Raises Failure."""
    asked = ""

    def work() -> list[Any] | None:
        nonlocal asked
        try:
            if asked and (answer := side.poll()):
                mail.send("answer", answer[0] | {"timed": timed} if asked == "describe" else answer[0])
                asked = ""
        except Failure as failure:
            mail.send("unavailable" if isinstance(failure, nodes.Unavailable) else "failure", [failure.text, failure.detail])
            asked = ""
        return mail.poll()

    while True:
        kind, body = wait(work, "the next step", limits.SELFTEST_PEER_SECONDS)
        if kind == "end":
            return
        if kind == "finding":
            report.add(Finding(*body))
            continue
        asked, arguments = body
        side.ask(asked, **{name: value for name, value in arguments.items() if name != "join"})  # this host connects nowhere else
