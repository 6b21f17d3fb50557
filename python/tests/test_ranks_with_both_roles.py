"""What nodes report about servers whose data-parallel ranks have both roles, and are named as in vLLM."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from conftest import Node, Side, until
from kvferry import limits
from kvferry.node import program
from kvferry.vllm.params import instance_of


@contextlib.contextmanager
def hosts(folder: Path, *engine_ids: Sequence[str]) -> Iterator[list[str]]:
    """Runs a node for each list of ranks, and yields their HTTP addresses."""
    nodes: list[Node] = []
    with contextlib.ExitStack() as stack:
        for at, ranks in enumerate(engine_ids):
            nodes.append(Node(folder, f"n{at}", [node.address for node in nodes]))
            stack.callback(nodes[-1].kill)
            for name in map(instance_of, ranks):
                for role, instance in ("prefill", name), ("decode", instance_of(f"{name}.decode")):
                    stack.callback(Side(nodes[-1], role, instance, both_roles=True).engine.close)
        until(lambda: all("serving HTTP" in node.log.read_text() for node in nodes))
        yield [re.findall(r'serving HTTP.*"address": ?"([^"]+)"', node.log.read_text())[0] for node in nodes]


def readiness(address: str) -> list[list[bool]]:
    """Returns whether each pair is ready: by the metrics, by the cluster's report, and by the routes."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    metrics, *reports = (opener.open(f"http://{address}/{path}", timeout=30).read() for path in ("metrics", "v1/cluster", "v1/routes"))
    exported = [value == b"1" for value in re.findall(rb"kvferry_pair_ready{.*} (\d)", metrics)]
    return [exported, *([pair["ready"] for pair in json.loads(report)["pairs"]] for report in reports)]


def preflight(address: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([program.path(), "preflight", "--address", address], capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("first", "second"),
    [("a", "b"), ("a" * limits.NAME_BYTES, "b" * limits.NAME_BYTES), ("a", "a")],
    ids=["two servers", "long names", "one server on two hosts"],
)
@pytest.mark.slow
def test_only_ranks_on_different_nodes_form_pairs(short_path: Path, first: str, second: str) -> None:
    with hosts(short_path, [f"{first}_dp0", f"{first}_dp1"], [f"{second}_dp{rank}" for rank in (9, 10, 11)]) as addresses:
        pairs = 2 * 2 * 3
        until(lambda: all(sum(view) == pairs for address in addresses for view in readiness(address)))
        for address in addresses:
            assert readiness(address) == [[True] * pairs] * 3
        checked = preflight(addresses[0])
        assert checked.returncode == 0, checked.stdout


@pytest.mark.parametrize("ranks", ["a b", "a_dp0 b_dp1", "a_dp0 a_dp1 b_dp0 b_dp1"])
def test_two_servers_on_one_node_are_reported(short_path: Path, ranks: str) -> None:
    with hosts(short_path, ranks.split()) as (address,):
        until(lambda: "attach them to different nodes" in " ".join(preflight(address).stdout.split()))
        assert all(False in view for view in readiness(address))
