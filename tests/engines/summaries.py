"""Makes requests wait for one thing, and checks that `kvferry room` blames it. A router listens on port 8000 of decode's pod."""

from __future__ import annotations

import json
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from .models import prompts
from .pods import Pods


@dataclass(frozen=True)
class _Room:
    seconds: dict[str, float]  # the summary
    at_decode: dict[str, float]  # by stage
    moved: int
    line: str  # as the command prints the summary

    def blames(self, part: str) -> None:
        assert max(self.seconds, key=self.seconds.__getitem__) == f"{part}_seconds", f"got {self.line}, want most time in {part}"


def _ask(cluster: Pods, requests: int, length: int, tokens: int = 1) -> _Room:
    """Sends requests at once. Returns the room that took longest, found by the ID in its answer."""
    host = cluster.hosts["decode"]

    def send(prompt: list[int]) -> str:
        text = " ".join(f"{token % 10}" for token in prompt[: length // 2])  # a digit and its space are two tokens
        body = json.dumps({"model": "m", "prompt": text, "max_tokens": tokens, "temperature": 0, "ignore_eos": True})
        return str(json.loads(host.run(shlex.join(["curl", "-fsS", "127.0.0.1:8000/v1/completions", "--json", body]), []))["id"])

    with ThreadPoolExecutor(requests) as threads:
        names = list(threads.map(send, prompts(time.time_ns(), [length] * requests)))
    rooms = []
    for name in names:
        found = json.loads(host.run(f"kvferry room {shlex.quote(name)} -o json", ["summary"]))["rooms"]
        assert sorted(entry["role"] for entry in found) == ["decode", "prefill"], f"{name}: got {found}, want one room"
        decode, prefill = sorted(found, key=lambda entry: entry["role"])
        (line,) = (line for line in host.run(f"COLUMNS=200 kvferry room {shlex.quote(name)}", []).splitlines() if "transfer added" in line)
        stages = {stage["name"]: stage["seconds"] for stage in decode["stages"]}
        rooms.append(_Room(prefill["summary"], stages, decode["bytes"], line.split(None, 1)[1]))
    return max(rooms, key=lambda room: sum(room.seconds.values()))


def full_decode(cluster: Pods, requests: int, length: int, tokens: int) -> str:
    """Prompts with long answers."""
    room = _ask(cluster, requests, length, tokens)
    room.blames("decode")
    return f"decode is full: {room.line}"


def full_prefill(cluster: Pods, length: int) -> str:
    """Long prompts, of which prefill computes one at a time."""
    room = _ask(cluster, 4, length)
    room.blames("queue")
    return f"prefill is full: {room.line}"


def links(cluster: Pods, length: int) -> str:
    """One long prompt, and then another over a link that needs some seconds more than the model."""
    fast = _ask(cluster, 1, length)
    fast.blames("model")
    assert fast.at_decode["transfer"] < fast.seconds["model_seconds"] / 4, f"decode blames a fast link: {fast.at_decode}"
    needed = 4 * fast.seconds["model_seconds"] + 2
    cluster.hosts["prefill"].run(f"tc qdisc replace dev eth0 root tbf rate {round(8 * fast.moved / needed)}bit burst 64k latency 50ms", [])
    slow = _ask(cluster, 1, length)
    slow.blames("added")
    assert slow.at_decode["transfer"] > needed / 2, f"decode does not blame a link that needs {needed:.1f} s: {slow.at_decode}"
    return f"the link is fast: {fast.line}\nthe link needs {needed:.1f} s: {slow.line}"
