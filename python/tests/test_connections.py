"""The number of TCP connections between two real nodes."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from conftest import Node, until
from kvferry import Component, Model
from test_ring import HEADS, LAYERS, Side, move, numbers

ESTABLISHED = "01"

# A link grows once it has carried 16 MiB, as one request of LONG tokens does.
SHAPE = {"model": Model("wide", [Component(name, range(LAYERS), HEADS, 16 << 10, "f16") for name in "kv"]), "pages": 11}
LONG = 43


def over_tcp(stack, folder, name, *joins, **settings):
    """Starts a node that has only the provider tcp, and ends with the stack."""
    with pytest.MonkeyPatch.context() as patch:
        for key, value in (settings | {"PROVIDERS": "tcp"}).items():
            patch.setenv(f"KVFERRY_{key}", value)
        node = Node(folder, name, [other.address for other in joins])
    stack.callback(node.kill)
    return node


def connections(*nodes):
    """Counts the connections to the nodes' data ports. A listing can repeat a line while other sockets change."""
    ports = {f"0100007F:{int(node.address.split(':')[1]) + 2:04X}" for node in nodes}
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return len({(row[1], row[2]) for row in rows if row[1] in ports and row[3] == ESTABLISHED})


def attach(stack, nodes, ranks, order="mapped"):
    """Attaches a new prefill instance to the first node, and a decode instance to the second."""
    instance, both = next(numbers), []
    for node, role, count in zip(nodes, ("prefill", "decode"), ranks, strict=True):
        both.append([Side(node, role, instance, order, tp=tp, ranks=count, **SHAPE) for tp in range(count)])
        for side in both[-1]:
            stack.enter_context(side.engine)
    return both


@pytest.fixture
def stack():
    with contextlib.ExitStack() as made:
        yield made


@pytest.mark.parametrize("step", [1, -1], ids=["prefill dials", "decode dials"])
@pytest.mark.parametrize(("ranks", "order"), [((4, 1), "mapped"), ((1, 4), "rows first")])
@pytest.mark.one_in(4)
def test_a_link_grows_with_the_side_that_has_more_ranks_as_they_attach(stack, short_path, ranks, order, step):
    first = over_tcp(stack, short_path, "a")
    nodes = (first, over_tcp(stack, short_path, "b", first))[::step]
    for added, want in (((1, 1), 4), (ranks, 20), (ranks, 32)):
        sides = attach(stack, nodes, added, order)
        move(*sides, LONG if added == (1, 1) else 1)
        until(lambda want=want: connections(*nodes) == want)
    move(*sides, LONG)
    assert not any("fewer connections" in node.log.read_text() for node in nodes)


@pytest.mark.parametrize("step", [1, -1], ids=["prefill dials", "decode dials"])
@pytest.mark.slow
def test_an_idle_link_has_no_connection_and_grows_again_when_it_wakes(stack, short_path, step):
    first = over_tcp(stack, short_path, "a", LINK_IDLE_AFTER="200ms")
    nodes = (first, over_tcp(stack, short_path, "b", first, LINK_IDLE_AFTER="200ms"))[::step]
    sides = attach(stack, nodes, (4, 4))
    move(*sides, LONG)
    until(lambda: connections(*nodes) == 0)
    until(lambda: move(*sides, LONG) or connections(*nodes) == 16)


@pytest.mark.parametrize(("dialer", "listener", "want"), [("2", "2", 2), ("0", "6", 6)])
@pytest.mark.slow
def test_the_setting_fixes_the_number(stack, short_path, dialer, listener, want):
    first = over_tcp(stack, short_path, "a", TCP_CONNECTIONS=dialer)
    nodes = first, over_tcp(stack, short_path, "b", first, TCP_CONNECTIONS=listener)
    sides = attach(stack, nodes, (4, 4))
    move(*sides, LONG)
    until(lambda: connections(*nodes) == want)
