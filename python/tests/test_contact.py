"""Nodes that have no seeds meet through the address in a request."""

from __future__ import annotations

import base64
import logging
import os
import socket
import time
from types import SimpleNamespace

import pytest

from conftest import Node, Side, until
from kvferry import Cause, Pages, Prefill, Rank, Room, Size, State, limits
from kvferry.node.keeper import _free_ports
from kvferry.pair import is_gone
from kvferry.plugin.drought import Drought
from kvferry.vllm import host, params
from kvferry.vllm.media import Media


@pytest.fixture
def start(short_path, monkeypatch):
    """Returns a function that starts a node without seeds, and an engine on it."""
    sides = []
    for name in "ab":
        (short_path / name).write_bytes(base64.b64encode(os.urandom(32)))

    def start(role, key="", networks="", **more):
        monkeypatch.setenv("KVFERRY_GOSSIP_KEY_FILE", key and str(short_path / key))
        monkeypatch.setenv("KVFERRY_CONTACT_NETWORKS", networks)
        sides.append(Side(Node(short_path, f"n{len(sides)}", []), role, role, **more))
        return sides[-1]

    yield start
    for side in sides:
        side.engine.close()
        side.node.kill()


def move(prefill, decode, named, number=1):
    """Returns decode's room for a computed request."""
    prefill.cache[1][3] = number
    prefill.engine.chunk(prefill.engine.open(number, length=4), 4, [Pages([3])], last=True)
    room = decode.engine.receive(number, named, length=4, pages=[Pages([5])])
    assert room.wait(30)
    assert (decode.cache[1][5] == number).all() == (room.state is State.COMPLETE)
    return room


def is_open(address):
    with socket.socket() as s:
        return s.connect_ex(("127.0.0.1", int(address.split(":")[1]))) == 0


@pytest.mark.parametrize("allowed", [{"key": "a"}, {"networks": "10.0.0.0/8,127.0.0.1"}])
@pytest.mark.parametrize("port", ["gossip", "bootstrap", "http"])
def test_the_first_request_gets_its_cache(start, port, allowed):
    """Except at the HTTP port without a key, which many open for Prometheus."""
    bootstrap = f"127.0.0.1:{_free_ports('127.0.0.1')}"
    prefill, decode = start("prefill", **allowed, addresses=[bootstrap]), start("decode", **allowed)
    prefill.engine.reach(listen=bootstrap)
    until(lambda: is_open(bootstrap))
    assert prefill.engine.gossip == prefill.node.address and not decode.engine.pairs
    named = {
        "gossip": Prefill("prefill", opened=True, contact=prefill.engine.gossip),
        "bootstrap": Prefill(address=bootstrap, contact=bootstrap),
        "http": Prefill("prefill", contact=f"localhost:{int(prefill.node.address.split(':')[1]) + 4}"),
    }
    assert (move(prefill, decode, named[port]).state is State.COMPLETE) == (port != "http" or "key" in allowed)


@pytest.mark.parametrize("by", ["name", "address"])
def test_a_router_may_name_prefill_by_the_wildcard_on_which_it_listens(start, by):
    port = _free_ports("127.0.0.1")
    prefill, decode = start("prefill", "a", addresses=[f"127.0.0.1:{port}"]), start("decode", "a")
    prefill.engine.reach(listen=f"127.0.0.1:{port}")
    until(lambda: is_open(f":{port}"))
    wildcard = f"0.0.0.0:{port}"
    named = Prefill("prefill", contact=wildcard) if by == "name" else Prefill(address=wildcard, contact=wildcard)
    assert move(prefill, decode, named).state is State.COMPLETE


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        ({}, "KVFERRY_GOSSIP_KEY_FILE"),
        ({"networks": "127.0.0.2/31"}, "outside KVFERRY_CONTACT_NETWORKS"),
        ({"networks": "127.0.0.2/31", "key": "a"}, "outside KVFERRY_CONTACT_NETWORKS"),
    ],
)
def test_an_address_outside_the_allowed_ones_is_never_dialed(start, settings, says):
    decode = start("decode", **settings)
    with socket.create_server(("127.0.0.1", 0)) as trap:
        for number, name in enumerate(["127.0.0.1", "localhost", "[::ffff:127.0.0.1]"], 1):
            named = Prefill("p", contact=f"{name}:{trap.getsockname()[1]}")
            decode.engine.expect(number, named)
            decode.engine.decline(10 + number, named, "no")
            room = decode.engine.receive(number, named, length=4, pages=[Pages([5])])
            assert room.wait(30) and room.cause.kind == "not-paired" and says in room.cause.text and named.contact in room.cause.text
        trap.setblocking(False)
        with pytest.raises(BlockingIOError):
            trap.accept()
    until(lambda: says in decode.node.log.read_text())


def test_a_stranger_gets_the_clusters_name_and_ciphertext(start):
    decode = start("decode", "a")
    with socket.create_server(("127.0.0.1", 0)) as stranger:
        stranger.settimeout(30)
        room = decode.engine.receive(1, Prefill("p", contact=f"127.0.0.1:{stranger.getsockname()[1]}"), length=4, pages=[Pages([5])])
        with stranger.accept()[0] as connection, connection.makefile("rb") as stream:
            got = stream.read()
    assert got.startswith(b"\xf4\x07kvferry") and len(got) > 100 and b"127.0.0.1" not in got and b"decode" not in got
    assert room.wait(30) and room.cause.kind == "not-paired"


def test_a_node_with_another_key_is_not_joined(start):
    prefill, decode = start("prefill", "a"), start("decode", "b")
    assert "no node of this cluster answers" in move(prefill, decode, Prefill("prefill", contact=prefill.engine.gossip)).cause.text
    until(lambda: "different gossip key" in decode.node.log.read_text())


@pytest.mark.parametrize("by", ["name", "address"])
def test_a_request_for_a_lost_server_fails_when_its_port_refuses(start, by):
    bootstrap = f"127.0.0.1:{_free_ports('127.0.0.1')}"
    prefill, decode = start("prefill", "a", addresses=[bootstrap]), start("decode", "a")
    prefill.engine.reach(listen=bootstrap)
    until(lambda: is_open(bootstrap))
    named = Prefill("prefill", contact=bootstrap) if by == "name" else Prefill(address=bootstrap, contact=bootstrap)
    assert move(prefill, decode, named).state is State.COMPLETE
    prefill.node.kill()
    until(lambda: is_gone(decode.engine.pairs["prefill"]))
    room = decode.engine.receive(2, named, length=4, pages=[Pages([5])], limit=5)  # less than the wait for first contact
    assert room.wait(30) and room.cause.kind == "peer-lost", room


@pytest.mark.parametrize(("role", "age"), [("prefill", 0), ("decode", 0), ("prefill", 10), ("decode", 10)])
@pytest.mark.one_in(4)
def test_two_servers_with_one_name_are_told_so(start, caplog, role, age):
    """In its first 10 s, the second engine gives its place up. Later it stays attached, and its pair does not fit."""
    sides = {name: start(name, "a") for name in ("prefill", "decode")}
    second = start(role, "a")
    time.sleep(age)

    def request(prefill, decode, number):
        prefill.engine.chunk(prefill.engine.open(number, length=4), 4, [Pages([3])], last=True)
        room = decode.engine.receive(number, Prefill("prefill", opened=True, contact=prefill.engine.gossip), length=4, pages=[Pages([5])])
        until(lambda: room.state >= State.COMPLETE)
        if decode is not second:  # an engine without its place may not learn that a room is quiet
            assert room.wait(30)
        return room

    assert request(**sides, number=1).state is State.COMPLETE
    assert "two servers have one" in request(**(sides | {role: second}), number=2).cause.text
    until(lambda: "two servers have one" in second.node.log.read_text() and "two servers have one" in caplog.text)
    assert request(**sides, number=3).state is State.COMPLETE
    if not age:  # the second engine keeps trying to attach
        until(lambda: not second.engine.connected and "two servers have one" in second.engine.open(4, length=4).cause.text)
        for _ in range(100):
            assert "two servers have one" in second.engine.open(4, length=4).cause.text
            time.sleep(0.01)
    assert caplog.text.count("trying again") <= 3


def test_the_hosts_of_a_server_join_without_seeds_and_after_a_restart(start):
    bootstrap = f"127.0.0.1:{_free_ports('127.0.0.1')}"
    first, second = (start("prefill", networks="127.0.0.0/8", rank=Rank(dp=dp), size=Size(dp=2)) for dp in range(2))
    first.engine.reach(join=first.engine.gossip, listen=bootstrap)
    second.engine.reach(join=first.engine.gossip)
    until(lambda: is_open(bootstrap))
    first.node.kill()
    first.node.start()
    until(lambda: is_open(bootstrap))
    decode = start("decode", networks="127.0.0.0/8")
    until(lambda: move(second, decode, Prefill("prefill", dp=1, contact=bootstrap), int.from_bytes(os.urandom(2), "big") + 1).moved)
    first.engine.close()
    until(lambda: not is_open(bootstrap))


def test_reach_refuses_bad_calls(start):
    engine = start("prefill").engine
    for bad in ("host", "host:0", "host:65536", "::1:80", ":80"):
        with pytest.raises(ValueError, match=r"listen: got .* want host:port"):
            engine.reach(listen=bad)
    engine.reach()
    with pytest.raises(ValueError, match="second call"):
        engine.reach()


@pytest.mark.parametrize("gossip", ["10.0.0.1:7946", "[fd00::1]:7946"])
def test_vllms_answer_names_prefills_node(gossip):
    assert params.read(params.answer("p", "r", [[1]], 5, {}, Media(), gossip)).contact == gossip


@pytest.mark.parametrize(
    ("fields", "want"),
    [
        ({"remote_bootstrap_addr": "http://10.0.0.1:7950"}, "10.0.0.1:7950"),
        ({"remote_bootstrap_addr": "http://[::1]:7950/"}, "[::1]:7950"),
        ({"remote_host": "h", "remote_port": "80"}, "h:80"),
        *[({"remote_host": "h", "remote_port": port}, "") for port in (0, -1, 65536, True, 8.0, None, [], "x", "1" * 5000)],
        *[({"remote_host": name, "remote_port": 80}, "") for name in ("", "a\nb", "\ud800", "h" * 300, 7, None, "u@h")],
    ],
)
def test_a_bad_address_from_a_client_counts_as_none(fields, want):
    assert params.read({"do_remote_prefill": True, "transfer_id": "t", **fields}).contact == want


@pytest.mark.parametrize(
    ("command", "variables", "want"),
    [
        ("/bin/vllm serve m", "", ""),
        ("/x/vllm/entrypoints/openai/api_server.py --model m", "", ""),
        ("/x/dynamo/vllm/__main__.py --model m", "", ""),
        ("vllm serve m --host 0.0.0.0", "", "0.0.0.0"),
        ("vllm serve m --host h --host=10.0.0.1", "KVFERRY_GOSSIP_KEY_FILE=k", "10.0.0.1"),
        ("vllm serve m --host localhost", "", "127.0.0.1"),
        ("vllm serve m --uds /run/s", "", "127.0.0.1"),
        ("vllm serve m --config /nonexistent.yaml --host ::", "", "::"),
        ("vllm serve m --host 127.0.0.1", "KVFERRY_CONTACT_NETWORKS=10.0.0.0/8", ""),
        ("vllm serve m", "VLLM_HOST_IP=10.0.0.2 VLLM_NIXL_SIDE_CHANNEL_HOST=10.0.0.3", "10.0.0.2"),
        ("vllm serve m --host 127.0.0.1", "VLLM_NIXL_SIDE_CHANNEL_HOST=10.0.0.3", "10.0.0.3"),
        ("evaluate.py", "", "127.0.0.1"),
        ("", "", "127.0.0.1"),
    ],
)
def test_vllms_node_is_as_reachable_as_its_server(command, variables, want):
    environment = dict(word.split("=") for word in variables.split())
    assert host.choose(command.split(), environment, spreads=False) == want
    assert host.choose(command.split(), environment, spreads=True) == environment.get("VLLM_HOST_IP", "")


KEY = {"KVFERRY_GOSSIP_KEY_FILE": "k"}


@pytest.mark.parametrize(
    ("host_ip", "side_channel", "settings", "want"),
    [
        ("10.2.0.1", "10.1.0.1", KEY, "10.2.0.1"),  # a side channel carries no cache, so it may be on a slow network
        ("10.1.0.1", "10.9.0.1", KEY, "10.1.0.1"),
        ("127.0.0.1", "10.1.0.1", KEY, "10.1.0.1"),
        ("localhost", "10.1.0.1", {"KVFERRY_CONTACT_NETWORKS": "10.0.0.0/8"}, "10.1.0.1"),
        ("[::1]", "[fd00::1]", KEY, "fd00::1"),
        ("127.0.0.1", "10.1.0.1", {}, "127.0.0.1"),
        ("127.0.0.1", "10.9.0.1", KEY, "127.0.0.1"),  # that of another host
        ("127.0.0.1", "", KEY, "127.0.0.1"),
        ("[fd00::1]", "10.1.0.1", KEY, "fd00::1"),
        ("", "[fd00::1]", KEY, "fd00::1"),
    ],
)
def test_vllms_side_channel_replaces_only_a_loopback_address(
    host_ip: str, side_channel: str, settings: dict[str, str], want: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host.hosts, "own", lambda address: [address] if address in ("10.1.0.1", "10.2.0.1", "fd00::1") else [])
    environment = {"VLLM_HOST_IP": host_ip, "VLLM_NIXL_SIDE_CHANNEL_HOST": side_channel, **settings}
    assert host.choose(["vllm", "serve", "m"], environment, spreads=False) == want


def test_a_server_without_caches_warns_each_minute_and_says_what_to_do(caplog):
    caplog.set_level(logging.INFO)
    clock = SimpleNamespace(now=0.0)
    drought = Drought(lambda: clock.now)

    def lines(*kinds):
        caplog.clear()
        for kind in kinds:
            room = Room(1, 1, 1)
            room.state, room.cause = (State.FAILED, Cause(kind, "a text")) if kind else (State.COMPLETE, None)
            drought.count(room)
        return [record.getMessage() for record in caplog.records]

    assert not lines("expired", "expired", "", "aborted", "declined", "transport", "transport")
    [warning] = lines("not-paired", "not-paired")
    assert "last 3 requests" in warning and "KVFERRY_GOSSIP_KEY_FILE" in warning and "a text" in warning
    clock.now += limits.DROUGHT_WARNING_SECONDS
    assert "preflight" in lines("transport")[0]
    assert lines("", "") == ["caches arrive again, after 5 requests without"]
