"""Earlier releases beside today's: their nodes, and their Python packages."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import sys
import urllib.request
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from conftest import ELEMENTS, HEADS, LAYERS, MODEL, PAGES, TOKENS, Node, Side, until
from kvferry import AttachError, Pages, Prefill, State
from kvferry.device import Cache, DeviceEngine
from kvferry.node import program
from test_connections import LONG, attach, connections, over_tcp
from test_long_prompt import SHAPE
from test_ring import Side as RingSide
from test_ring import begin, move

FIRST, THIRD = "cb2fc34", "ca8be02a"  # releases 0.1.0 and 0.3.0
LAST = (Path(__file__).parents[2] / "tests" / "released" / "last-release").read_text().strip()
with_each_release = pytest.mark.parametrize("release", [FIRST, LAST], indirect=True)
with_the_third_release = pytest.mark.parametrize("release", [THIRD], indirect=True)


@pytest.fixture
def release(request, built):
    """Returns the folder of the first release, unless the test names another."""
    return built(getattr(request, "param", FIRST))


@pytest.fixture
def nodes(release, short_path, monkeypatch):
    """Returns a node of the release and one of today, in one cluster."""
    with monkeypatch.context() as patch:
        patch.setattr(program, "path", lambda: str(release / "kvferry"))
        old = Node(short_path, "old", [])
    new = Node(short_path, "new", [old.address])
    yield old, new
    old.kill()
    new.kill()


def test_operators_see_what_each_node_and_engine_runs(nodes, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")
    host, port = nodes[1].address.split(":")
    address = f"{host}:{int(port) + 4}"

    def says(*words):
        return subprocess.run([program.path(), *words], stdout=subprocess.PIPE, text=True).stdout

    def shows(command, pattern):
        until(lambda: re.search(pattern, " ".join(says(command, "--address", address).split())))

    number, commit, protocols = re.match(r"kvferry (\S+) \(commit (\S+)\), node protocols (\S+),", says("--version")).groups()
    commit = commit.replace("unknown", "")
    with Side(nodes[1], "prefill", "p", software="mine 1.0").engine as engine:
        shows(
            "members", rf"new alive \S+ 1 \S+ {number} {commit or '-'} {protocols} (on|off|not-built) .* old alive \S+ 0 \S+ <0.2.0 - 2 -"
        )
        engine.starved(True)
        shows("engines", "p/tp0 .* mine 1.0 waits for space")
        metrics = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}/metrics").read().decode()
    assert re.search(rf'kvferry_build_info{{commit="{commit}",.*protocols="{protocols}",rdma=".+",release="{number}"}} 1', metrics)
    assert re.search("kvferry_engine_waits_for_space{.*} 1", metrics)
    assert re.search(
        f'node started.*"release": "{number}", "commit": "{commit}", "protocols": "{protocols}".*"rdma"', nodes[1].log.read_text()
    )


def with_a_ring(node, role):
    cache = Cache.of("k", {layer: np.zeros((PAGES, TOKENS, HEADS, ELEMENTS), np.float32) for layer in range(LAYERS)})
    return DeviceEngine.of(node.socket, [cache], role=role, instance=role, model=MODEL, software="t")


@with_each_release
@pytest.mark.parametrize("step", [1, -1], ids=["old prefill", "old decode"])
def test_caches_in_shared_memory_move_between_an_old_and_a_new_node(nodes, step):
    prefill, decode = (Side(node, role, role) for node, role in zip(nodes[::step], ("prefill", "decode"), strict=True))
    prefill.cache[1][3] = 7
    with prefill.engine, decode.engine:
        decode.engine.expect(1, Prefill())
        prefill.engine.chunk(prefill.engine.open(1, length=TOKENS, lease=30), TOKENS, [Pages([3])], last=True)
        room = decode.engine.receive(1, Prefill(), length=TOKENS, pages=[Pages([5])])
        assert room.wait(30) and room.state is State.COMPLETE and (decode.cache[1][5] == 7).all()


@pytest.mark.parametrize("release", [THIRD, LAST], indirect=True)
@pytest.mark.parametrize("step", [1, -1], ids=["old prefill", "old decode"])
def test_caches_move_through_the_rings_of_an_old_and_a_new_node(nodes, step):
    prefill, decode = (RingSide(node, role, 0) for node, role in zip(nodes[::step], ("prefill", "decode"), strict=True))
    with prefill.engine, decode.engine:
        move([prefill], [decode], 101, prefix=7)


@with_the_third_release
@pytest.mark.parametrize("step", [1, -1], ids=["old prefill", "old decode"])
@pytest.mark.parametrize(("old_name", "setting", "want"), [("a", "0", 4), ("z", "0", 4), ("z", "32", 32)])  # the smaller name dials
def test_many_ranks_share_a_tcp_link_with_an_old_node(release, short_path, monkeypatch, old_name, setting, want, step):
    with contextlib.ExitStack() as stack:
        with monkeypatch.context() as patch:
            patch.setattr(program, "path", lambda: str(release / "kvferry"))
            old = over_tcp(stack, short_path, old_name)
        new = over_tcp(stack, short_path, "new", old, TCP_CONNECTIONS=setting)
        sides = attach(stack, (old, new)[::step], (4, 4))
        move(*sides, LONG)
        move(*sides, LONG)
        assert connections(old, new) == want
        assert "refused" not in old.log.read_text()


@with_the_third_release
@pytest.mark.parametrize("step", [1, -1], ids=["old prefill", "old decode"])
def test_a_grant_that_is_too_long_for_an_old_node_fails_on_both_sides(nodes, step):
    prefill, decode = (RingSide(node, role, 0, **SHAPE) for node, role in zip(nodes[::step], ("prefill", "decode"), strict=True))
    with prefill.engine, decode.engine:
        for room in begin([prefill], [decode], SHAPE["pages"]):
            assert room.wait(30) and room.cause.kind == "no-capacity" and "256" in room.cause.text, room


@pytest.mark.parametrize(("old_role", "new_role"), [("prefill", "decode"), ("decode", "prefill")])
def test_both_sides_say_that_an_old_node_cannot_reach_a_ring(nodes, old_role, new_role):
    with Side(nodes[0], old_role, old_role).engine as old, with_a_ring(nodes[1], new_role) as new:
        for engine in (old, new):
            until(lambda engine=engine: any("too old" in reason.text for pair in engine.pairs.values() for reason in pair.reasons))
            assert not any(pair.ready for pair in engine.pairs.values())


def test_the_package_names_what_an_old_node_lacks(nodes):
    with pytest.raises(AttachError, match="the node lacks these features: ring"):
        with_a_ring(nodes[0], "decode")


def changed(**fields):
    return replace(MODEL, components=[replace(MODEL.components[0], **fields)])


@pytest.mark.parametrize("fields", [{"open_row": True, "row_tokens": 2}, {"chunked": True, "window": 8}, {"unsplit": True}])
def test_an_old_node_is_not_left_to_ignore_a_field(nodes, fields):
    with pytest.raises(AttachError, match="the node lacks these features: rows"):
        Side(nodes[0], "decode", "d", model=changed(**fields))


@pytest.mark.parametrize("fields", [{"chunked": True, "window": 8}, {"unsplit": True}, {"dtype": "fp8_e4m3fnuz"}])
def test_both_sides_say_that_an_old_peer_does_not_know_a_field(nodes, fields):
    with Side(nodes[0], "prefill", "p").engine as old, Side(nodes[1], "decode", "d", model=changed(**fields)).engine as new:
        for engine in (old, new):
            until(lambda engine=engine: any("too old" in reason.text for pair in engine.pairs.values() for reason in pair.reasons))
            assert not any(pair.ready for pair in engine.pairs.values())
        with Side(nodes[1], "decode", "plain").engine as plain:  # the node's other engines are not affected
            until(lambda: any(pair.ready for pair in plain.pairs.values()))


OLD_PREFILL = f"""
import sys
import kvferry
from kvferry import *

cache = Region(1 << 20).array(({LAYERS}, {PAGES}, {TOKENS}, {HEADS}, {ELEMENTS}), "float32")
cache[1, 3] = 7
model = Model("test", [Component("k", range({LAYERS}), {HEADS}, {4 * ELEMENTS}, "f32")])
tensors = [Tensor.of("k", dict(enumerate(cache)))]
engine = Engine.attach(sys.argv[1], role="prefill", instance="p", model=model, tensors=tensors, software="t")
assert kvferry.__file__.startswith(sys.argv[2])
engine.chunk(room := engine.open(1, length={TOKENS}), {TOKENS}, [Pages([3])], last=True)
assert room.wait(30) and room.state is State.COMPLETE, room
"""


@with_each_release
def test_the_old_package_sends_through_a_new_node_to_a_ring(release, nodes, short_path):
    builder = release / "python" / "wheel" / "build_library.py"
    if builder.exists():  # the first release has no native library
        subprocess.run([sys.executable, builder], cwd=release, check=True)
    other = Node(short_path, "other", [nodes[1].address])
    cache = np.zeros((LAYERS, PAGES, TOKENS, HEADS, ELEMENTS), np.float32)
    try:
        caches = [Cache.of("k", dict(enumerate(cache)))]
        with DeviceEngine.of(other.socket, caches, role="decode", instance="d", model=MODEL, software="t") as engine:
            room = engine.receive(1, Prefill(), length=TOKENS, pages=[Pages([5])])
            environment = os.environ | {"PYTHONPATH": str(release / "python")}
            subprocess.run([sys.executable, "-c", OLD_PREFILL, nodes[1].socket, release], env=environment, check=True)
            assert room.wait(30) and room.state is State.COMPLETE and (cache[1, 5] == 7).all()
    finally:
        other.kill()
