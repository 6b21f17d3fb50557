"""SGLang's engines with one --port get names of their own, and every other server keeps its name."""

from __future__ import annotations

import errno
import importlib.util
import os
import pickle
import socket
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from types import ModuleType, SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from kvferry import node
from kvferry.sglang import features, startup, stops, twins

VERL = "verl.workers.rollout.sglang_rollout.async_sglang_server.launch_server"


@pytest.fixture(autouse=True)
def host(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Gives the test a host name of its own, because claims reach all processes, and stands in for SGLang."""
    name = uuid.uuid4().hex
    monkeypatch.setattr(socket, "gethostname", lambda: name)
    monkeypatch.setattr(features, "verdict", mock.Mock())
    with mock.patch.multiple(startup, flags=mock.Mock(), usage=mock.Mock(), _note_checkpoint=mock.Mock()):
        yield
    twins.release()


def network() -> ModuleType:
    """Returns a copy of kvferry.sglang.network that needs no SGLang."""
    spec = importlib.util.find_spec("kvferry.sglang.network")
    assert spec and spec.loader
    absent = "kvferry.sglang.interface", "sglang.srt.environ", "sglang.srt.runtime_context", "sglang.srt.utils.network"
    with mock.patch.dict(sys.modules, dict.fromkeys(absent, mock.Mock(get_local_ip_auto=lambda: "10.1.0.1"))):
        spec.loader.exec_module(module := importlib.util.module_from_spec(spec))
    return module


def flags(**changes: Any) -> SimpleNamespace:
    return SimpleNamespace(**{"host": "127.0.0.1", "port": 30000, "nnodes": 1, "disaggregation_transfer_backend": "kvferry"} | changes)


def launch(arguments: SimpleNamespace | None = None, by: str = VERL, check: Callable[[Any], None] = lambda _: None) -> SimpleNamespace:
    """Checks a server's flags below a launcher's function. Returns the copy of them that a scheduler gets."""
    arguments = arguments or flags()
    module, _, function = by.rpartition(".")
    exec(f"def {function}(): start()\n{function}()", {"__name__": module, "start": lambda: startup.check(check, arguments)})
    return pickle.loads(pickle.dumps(arguments))


def names(arguments: SimpleNamespace) -> tuple[str, str, str]:
    """Returns a scheduler's instance, the name of its node's socket and lock, and its node's name."""
    with mock.patch.object(node, "for_server", lambda *given: given):
        listens, port, settings = network().node_socket(arguments, None)
    return network().instance(arguments), node.name_of(listens, port), settings["name"] or node.name_of(listens, port)


def stop(pid: int) -> None:
    with mock.patch.object(stops.stopping, "announce"):
        stops.kill_process_tree(lambda *_: None, pid, include_parent=False)


@pytest.mark.parametrize(("listens", "address"), [("127.0.0.1", "127.0.0.1"), ("0.0.0.0", "10.1.0.1")])
@pytest.mark.parametrize("by", [VERL, "__main__.main"])
def test_only_the_further_servers_get_a_number(listens: str, address: str, by: str) -> None:
    servers = [launch(flags(host=listens), by) for _ in range(3)]
    for server, port in zip(servers, ("30000", "30000_1", "30000_2"), strict=True):
        assert names(server) == (node.name_of(address, port), node.name_of(listens, port), node.name_of(address, port))


def test_a_launcher_may_use_the_same_arguments_again() -> None:
    arguments = flags()
    assert [twins.port(launch(arguments)) for _ in range(2)] == ["30000", "30000_1"]
    assert twins.port(launch(arguments, "sglang.srt.entrypoints.http_server.launch_server")) == "30000"


def test_another_process_holds_its_number_until_it_dies() -> None:
    code = "import sys; from kvferry.sglang import twins; print(twins._claim_number(sys.argv[1]), flush=True); input()"
    command = [sys.executable, "-c", code, node.name_of("127.0.0.1", 30000)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout and other.stdout.readline() == b"0\n"
        beside = launch()
        other.kill()
    assert [twins.port(beside), twins.port(launch())] == ["30000_1", "30000"]


def test_a_process_that_starts_and_stops_a_server_keeps_its_name() -> None:
    for _ in range(3):
        assert twins.port(launch()) == "30000"
        stop(os.getpid())


def test_the_end_of_another_process_frees_no_number() -> None:
    launch()
    stop(os.getpid() + 1)
    assert twins.port(launch()) == "30000_1"


def test_refused_flags_hold_no_number() -> None:
    with pytest.raises(ValueError, match="refused"):
        launch(check=mock.Mock(side_effect=ValueError("refused")))
    assert twins.port(launch()) == "30000"


@pytest.mark.parametrize(
    "by",
    [
        "sglang.srt.entrypoints.http_server.launch_server",
        "sglang.srt.ray.http_server.launch_server",
        "smg_grpc_servicer.sglang.server.serve_grpc",
        "dynamo.sglang.main.worker",
    ],
)
def test_a_server_with_a_port_of_its_own_keeps_its_name_beside_the_one_that_it_replaces(by: str) -> None:
    assert [names(launch(by=by)) for _ in range(2)] == [(node.name_of("127.0.0.1", 30000),) * 3] * 2


@pytest.mark.parametrize(
    "changes", [{"port": 30001}, {"host": "127.0.0.2"}, {"nnodes": 2}, {"disaggregation_transfer_backend": "nixl"}], ids=str
)
def test_a_server_whose_name_cannot_repeat_gets_no_number(changes: dict[str, Any]) -> None:
    launch()
    server = launch(flags(**changes))
    assert twins.port(server) == str(server.port)


def test_a_container_with_another_host_name_gets_no_number(monkeypatch: pytest.MonkeyPatch) -> None:
    launch()
    other = uuid.uuid4().hex
    monkeypatch.setattr(socket, "gethostname", lambda: other)
    assert twins.port(launch()) == "30000"


def test_servers_with_given_names_share_a_node(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in "first", "second":
        monkeypatch.setenv("KVFERRY_NAME", name)
        assert names(launch())[:2] == (name, node.name_of("127.0.0.1", 30000))


def test_servers_get_numbers_at_a_node_that_the_user_runs_and_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVFERRY_ENGINE_SOCKET", "/node.sock")
    monkeypatch.setenv("KVFERRY_NAME", "node")
    assert [names(launch())[0] for _ in range(2)] == [node.name_of("127.0.0.1", port) for port in ("30000", "30000_1")]


def test_a_server_starts_where_abstract_sockets_are_forbidden() -> None:
    with mock.patch.object(socket.socket, "bind", side_effect=OSError(errno.EPERM, "forbidden")):
        assert twins.port(launch()) == "30000"


def test_no_server_gets_a_number_if_sglangs_own_launcher_is_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(features, "verdict", lambda: mock.Mock(has=lambda feature: feature is not features.TWINS))
    assert [twins.port(launch()) for _ in range(2)] == ["30000"] * 2
