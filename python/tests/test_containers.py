"""Servers in containers that share a host's network and name, and no folder. The host is a network namespace."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from conftest import until
from kvferry import NodeError, node
from kvferry.node import hosts
from kvferry.vllm import host

pytestmark = pytest.mark.slow

# Two networks and no default route, so a node cannot guess its address.
NETWORK = """
link set lo up
link add eth1 type veth peer name eth2
address add 10.1.0.1/24 dev eth1
address add 10.2.0.1/24 dev eth2
address add fd00::1/64 dev eth1 nodad
link set eth1 up
link set eth2 up
"""
BEGIN = """
import logging, os, sys, time
from types import ModuleType, SimpleNamespace as Bag
from unittest import mock
from kvferry import node
logging.basicConfig(level="INFO")
"""
VLLM = """
from kvferry.vllm import host
sys.argv = ["vllm", "serve", "m"]
host._address_in_vllm = lambda: os.environ.get("FOUND", "")
executor = "ray" if "RAY" in os.environ else "mp"
sys.modules["ray"] = mock.Mock(**{{"util.get_node_ip_address.return_value": os.environ.get("RAY")}})
parallel = Bag(nnodes={hosts}, world_size=2, distributed_executor_backend=executor, data_parallel_backend="mp", data_parallel_rank_local=0)
host.node_socket(Bag(parallel_config=parallel, kv_transfer_config=Bag(engine_id="{name}")))
"""
SGLANG = """
own = "kvferry.sglang.interface", "kvferry.sglang.features"
for name in *own, "sglang.srt.environ", "sglang.srt.runtime_context", "sglang.srt.utils.network":
    sys.modules[name] = mock.Mock(get_local_ip_auto=lambda: os.environ["FOUND"])
sys.modules["kvferry.sglang"] = package = ModuleType("kvferry.sglang")
package.__path__ = [os.path.join(node.__path__[0], "..", "sglang")]
from kvferry.sglang import network
flags = Bag(host="{host}", port=1, nnodes=1)
logging.info("instance %s", network.instance(flags))
network.node_socket(flags, None)
"""
ON_ALL = {"sglang": SGLANG.format(host="0.0.0.0"), "vllm": VLLM.format(hosts=2, name="e")}


class Host:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        script = f"echo '{NETWORK}' | ip -batch -; echo ready; exec sleep 600"
        self.processes = [subprocess.Popen(["unshare", "--net", "sh", "-ec", script], stdout=subprocess.PIPE)]
        assert self.processes[0].stdout.readline()
        self.enter = "nsenter", f"--net=/proc/{self.processes[0].pid}/ns/net"

    def run(self, code: str, **variables: str) -> Path:
        """Starts a container in which the temporary folder has the same path as in all others, and is empty. Returns its log."""
        (temporary := self.folder / "tmp").mkdir(exist_ok=True)
        container = "unshare", "--mount", "sh", "-ec", 'mount -t tmpfs none "$TMPDIR"; exec "$@"', "sh"
        command = *self.enter, *container, sys.executable, "-c", f"{BEGIN}{code}\ntime.sleep(120)"
        with (log := self.folder / f"{len(self.processes)}.log").open("w") as file:
            self.processes.append(subprocess.Popen(command, env=os.environ | variables | {"TMPDIR": str(temporary)}, stderr=file))
        return log


@pytest.fixture
def machine(short_path: Path) -> Iterator[Host]:
    if not shutil.which("ip") or subprocess.run(["unshare", "--net", "--mount", "true"], check=False).returncode:
        pytest.skip("network and mount namespaces need root and iproute2")
    one = Host(short_path)
    yield one
    for process in one.processes:
        process.kill()
        process.wait()


def started(log: Path) -> dict[str, str]:
    """Waits for a container's node. Returns the fields of its first line, and under "bind" where it listens."""
    until(lambda: re.search("(?s)node started.*runs at .*\n|runs at .*node started.*\n|Traceback", log.read_text()))
    text = log.read_text()
    assert "Traceback" not in text, text
    until(lambda: re.search("node started.*}", log.read_text()))
    return json.loads(re.findall("node started.*?({.*})", log.read_text())[0]) | {"bind": re.findall(r"runs at (\S+)", text)[0]}


def test_ranks_with_one_engine_id_are_all_members(machine: Host, key: None) -> None:
    variables = {"VLLM_HOST_IP": "10.1.0.1", "KVFERRY_JOIN": "10.1.0.1:7946"}
    logs = [machine.run(VLLM.format(hosts=1, name=f"e_dp{rank}"), **variables) for rank in range(3)]
    seed = machine.run("node.for_server('10.1.0.1', 1)", KVFERRY_BIND="10.1.0.1:7946")
    names = [started(log)["member"].partition("#")[0] for log in logs]
    assert names == [node.name_of("10.1.0.1", name) for name in ("e", "e_dp1", "e_dp2")]
    until(lambda: all(re.search(f'member up.*"{name}[#"]', seed.read_text()) for name in names))


@pytest.mark.parametrize(
    ("rank", "local", "backend", "flags", "want"),
    [
        ("", None, "mp", "", ""),
        ("_dp0", 0, "mp", "", ""),
        ("_dp3", 3, "mp", "", ""),
        ("_dp3", 0, "mp", "", "_dp3"),
        ("_dp3", 1, "mp", "", "_dp2"),
        ("_dp3", 1, "ray", "", ""),
        ("_dp1", 0, "mp", "--data-parallel-multi-port-external-lb --data-parallel-size-local 2", ""),
        ("_dp3", 0, "mp", "--data-parallel-multi-port-external-lb --data-parallel-size-local 2", "_dp2"),
        ("_dp2", 0, "mp", "--data-parallel-multi-port-external-lb --data-parallel-start-rank=1", "_dp1"),
        ("_dp5", 0, "mp", "-dpm -dpl 8", ""),
        ("_dp5", 0, "mp", "--data_parallel_multi_port_external_lb -dpr=4", "_dp4"),
    ],
)
def test_a_node_is_named_after_its_commands_first_rank(rank, local, backend, flags, want, monkeypatch) -> None:
    monkeypatch.setattr(sys, "argv", ["vllm", "serve", *flags.split()])
    monkeypatch.setenv("VLLM_HOST_IP", "h")
    monkeypatch.setattr(node, "for_server", lambda *arguments: arguments)
    parallel = SimpleNamespace(nnodes=1, distributed_executor_backend="mp", data_parallel_backend=backend, data_parallel_rank_local=local)
    monkeypatch.setattr(host, "_address_in_vllm", lambda: "10.1.0.1")
    config = SimpleNamespace(parallel_config=parallel, kv_transfer_config=SimpleNamespace(engine_id=f"e{rank}"))
    *shared, settings = host.node_socket(config)
    assert shared == ["h", "e"]  # so all ranks of a folder find one node
    assert settings["name"] == node.name_of("h", f"e{want}")


def test_workers_that_draw_the_same_ports_all_start(machine: Host) -> None:
    """Each worker draws the same numbers, and no node binds its ports before all workers have chosen."""
    code = f"""
import random
from kvferry.node import keeper
random.SystemRandom, command = lambda: random.Random(0), keeper.Keeper._command
def late(self):
    os.mkdir("{machine.folder}/chosen" + str(os.getpid()))
    while sum(name.startswith("chosen") for name in os.listdir("{machine.folder}")) < 3:
        time.sleep(0.01)
    return command(self)
keeper.Keeper._command = late
node.for_server("127.0.0.1", os.getpid())
"""
    logs = [machine.run(code) for _ in range(3)]
    assert len({started(log)["gossip"] for log in logs}) == 3


def test_a_worker_finds_the_last_free_ports(machine: Host) -> None:
    code = """
import resource, socket
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
held = [socket.create_server(("127.0.0.1", port)) for port in range(20005, 30000, 5)]
node.for_server("127.0.0.1", 1)
"""
    assert started(machine.run(code))["gossip"] == "127.0.0.1:20000"


@pytest.mark.parametrize("engine", ON_ALL)
@pytest.mark.parametrize(
    ("found", "settings", "want"),
    [
        ("10.1.0.1", "", "10.1.0.1:"),
        ("10.1.0.1", "KVFERRY_BIND=0.0.0.0:7946", "10.1.0.1:7946"),
        ("10.1.0.1", "KVFERRY_ADVERTISE=10.9.0.1 KVFERRY_JOIN=10.2.0.2", "10.9.0.1:"),
        ("10.1.0.1", "KVFERRY_ADVERTISE=:17946", "10.1.0.1:17946"),
        ("10.1.0.1", "KVFERRY_JOIN=10.2.0.2:7946", "10.2.0.1:"),
        ("10.1.0.1", "KVFERRY_CONFIG={file}", "10.2.0.1:"),
        ("10.1.0.1", "KVFERRY_JOIN=127.0.0.1:1,10.9.0.2", "10.1.0.1:"),  # no route to these tells an address
    ],
)
@pytest.mark.one_in(3)
def test_the_order_of_advertised_addresses(engine: str, found: str, settings: str, want: str, machine: Host) -> None:
    (file := machine.folder / "kvferry.yaml").write_text("join: [10.2.0.2]\n")
    variables = dict(word.format(file=file).split("=") for word in settings.split())
    fields = started(machine.run(ON_ALL[engine], FOUND=found, VLLM_NIXL_SIDE_CHANNEL_HOST=found, **variables))
    assert fields["gossip"].startswith(want)
    assert fields["bind"].startswith("0.0.0.0:")


@pytest.mark.parametrize("found", ["10.1.0.2", "10.1.0.255", "127.0.1.1", "localhost", "fd00::1", "0.0.0.0", ""])
@pytest.mark.one_in(3)
def test_an_unfit_address_of_the_engine_leaves_the_guess(found: str, machine: Host) -> None:
    subprocess.run([*machine.enter, "ip", "route", "add", "default", "via", "10.2.0.2"], check=True)
    assert started(machine.run(ON_ALL["sglang"], FOUND=found))["gossip"].startswith("10.2.0.1:")


@pytest.mark.parametrize(
    ("listens", "found", "variables", "want"),
    [
        ("127.0.0.1", "10.1.0.1", {}, "127.0.0.1 127.0.0.1"),
        ("10.2.0.1", "10.1.0.1", {}, "10.2.0.1 10.2.0.1"),
        ("10.2.0.1", "10.1.0.1", {"KVFERRY_BIND": "0.0.0.0:7946"}, "0.0.0.0 10.2.0.1"),
        ("0.0.0.0", "10.9.0.1", {"SGLANG_HOST_IP": "10.9.0.1", "KVFERRY_JOIN": "10.2.0.2"}, "0.0.0.0 10.9.0.1"),
        ("::", "fd00::1", {}, "[::] [fd00::1]"),
    ],
)
@pytest.mark.one_in(3)
def test_the_engines_address_does_not_move_the_listener(listens, found, variables, want, machine: Host) -> None:
    fields = started(machine.run(SGLANG.format(host=listens), FOUND=found, **variables))
    assert [fields[key].rpartition(":")[0] for key in ("bind", "gossip")] == want.split()


@pytest.mark.parametrize(
    ("listens", "settings", "want"),
    [
        ("0.0.0.0", {}, "10.1.0.1"),
        ("", {"bind": "[::]:7946"}, "10.1.0.1"),
        ("::", {"advertise": ":7946"}, "10.1.0.1"),
        ("0.0.0.0", {"advertise": "10.9.0.1:7946"}, "10.9.0.1:7946"),  # containers behind one address differ in their ports
        ("0.0.0.0", {"bind": "10.2.0.1:0"}, "10.2.0.1"),
        ("127.0.0.1", {"bind": "0.0.0.0:7946"}, "10.1.0.1"),
        ("127.0.0.1", {}, ""),
        ("0.0.0.0", {"bind": "127.0.0.1:0"}, ""),
        ("10.2.0.1", {"bind": "0.0.0.0:7946", "advertise": "10.9.0.1"}, ""),
    ],
)
def test_a_name_takes_an_address_only_if_it_could_repeat(listens, settings, want) -> None:
    assert hosts.for_name(listens, settings, "10.1.0.1") == want


@pytest.mark.parametrize(
    ("code", "variables", "name"),
    [
        (ON_ALL["sglang"], {}, "1"),
        (SGLANG.format(host="127.0.0.1"), {"KVFERRY_CONTACT_NETWORKS": "10.0.0.0/8"}, "1"),
        (ON_ALL["vllm"], {}, "e"),
        (ON_ALL["vllm"], {"VLLM_NIXL_SIDE_CHANNEL_HOST": "10.9.0.1"}, "e"),  # that of another host
    ],
    ids=["sglang", "sglang behind a proxy", "vllm", "vllm with one variable for all hosts"],
)
@pytest.mark.one_in(2)
def test_hosts_with_one_name_all_become_members(code, variables, name, machine: Host, key: None) -> None:
    addresses = "10.1.0.1", "10.2.0.1"
    seed = machine.run("node.for_server('10.1.0.1', 2)", KVFERRY_BIND="10.1.0.1:7946")
    logs = [machine.run(code, FOUND=address, KVFERRY_JOIN="10.1.0.1:7946", **variables) for address in addresses]
    for log, address in zip(logs, addresses, strict=True):
        want = node.name_of(address, name)
        until(lambda want=want: re.search(f'member up.*"{want}[#"]', seed.read_text()))
        assert re.findall(r"(?m)^instance (\S+)", log.read_text()) in ([], [want])


@pytest.mark.parametrize(
    ("code", "host", "server"),
    [
        (SGLANG.format(host="127.0.0.1"), "127.0.0.1", 1),
        (SGLANG.format(host="10.1.0.1"), "10.1.0.1", 1),
        (SGLANG.format(host="0.0.0.0"), "0.0.0.0", 1),  # SGLang has found no address
        (VLLM.format(hosts=1, name="e"), "", "e"),
    ],
    ids=["sglang on loopback", "sglang on its address", "sglang without an address", "vllm"],
)
def test_a_node_whose_name_takes_no_address_is_named_after_its_server(code, host, server, machine: Host) -> None:
    assert started(machine.run(code, FOUND=""))["member"].partition("#")[0] == node.name_of(host, server)


def test_the_variable_restores_the_name_of_an_sglang_server(machine: Host) -> None:
    old = node.name_of("0.0.0.0", 1)
    log = machine.run(ON_ALL["sglang"], FOUND="10.1.0.1", KVFERRY_NAME=old)
    assert started(log)["member"].partition("#")[0] == old and f"instance {old}\n" in log.read_text()


def test_sglang_servers_do_not_take_the_name_of_a_node_that_they_share(machine: Host) -> None:
    log = machine.run(ON_ALL["sglang"], FOUND="10.1.0.1", KVFERRY_NAME="shared", KVFERRY_ENGINE_SOCKET="/node.sock")
    until(lambda: f"instance {node.name_of('10.1.0.1', 1)}\n" in log.read_text())


@pytest.mark.parametrize(
    ("variables", "want"),
    [
        ({}, "10.2.0.1"),
        ({"VLLM_NIXL_SIDE_CHANNEL_HOST": "10.9.0.1"}, "10.2.0.1"),  # that of another host
        ({"VLLM_NIXL_SIDE_CHANNEL_HOST": "10.1.0.1"}, "10.1.0.1"),
        ({"VLLM_HOST_IP": "10.1.0.1"}, "10.1.0.1"),
        ({"KVFERRY_ADVERTISE": "10.1.0.1"}, "10.1.0.1"),
    ],
)
@pytest.mark.one_in(2)
def test_under_ray_a_node_has_rays_address_unless_the_user_gives_one(variables, want, machine: Host) -> None:
    fields = started(machine.run(VLLM.format(hosts=1, name="e"), RAY="10.2.0.1", **variables))
    assert (fields["gossip"].partition(":")[0], fields["member"].partition("#")[0]) == (want, node.name_of(want, "e"))


@pytest.mark.parametrize(
    ("spans", "host_ip", "side_channel", "want"),
    [
        (1, "10.2.0.1", "10.1.0.1", "10.2.0.1 10.2.0.1"),
        (1, "10.1.0.1", "10.9.0.1", "10.1.0.1 10.1.0.1"),
        (1, "127.0.0.1", "10.1.0.1", "10.1.0.1 10.1.0.1"),
        (1, "127.0.0.1", "10.9.0.1", "127.0.0.1 127.0.0.1"),  # that of another host
        (1, "[fd00::1]", "10.1.0.1", "[fd00::1] [fd00::1]"),
        (1, "", "[fd00::1]", "[fd00::1] [fd00::1]"),
        (2, "", "[fd00::1]", "[::] [fd00::1]"),
    ],
)
@pytest.mark.one_in(3)
def test_vllms_variables_choose_where_a_node_listens_and_is_reached(
    spans: int, host_ip: str, side_channel: str, want: str, machine: Host, key: None
) -> None:
    fields = started(machine.run(VLLM.format(hosts=spans, name="e"), VLLM_HOST_IP=host_ip, VLLM_NIXL_SIDE_CHANNEL_HOST=side_channel))
    assert [fields[field].rpartition(":")[0] for field in ("bind", "gossip")] == want.split()


def test_ranks_that_cannot_see_each_others_processes_share_a_node(machine: Host) -> None:
    code = """
import subprocess
rank = "from kvferry import node; print(node.for_server('127.0.0.1', 1))"
own = node.for_server('127.0.0.1', 1)
other = subprocess.check_output(["unshare", "--pid", "--fork", sys.executable, "-c", rank], text=True)
logging.info("shared: %s", other.strip() == own)
"""
    log = machine.run(code)
    until(lambda: "shared: True" in log.read_text())


def test_a_seed_from_the_server_counts_too(machine: Host) -> None:
    log = machine.run(f"node.for_server('', 1, {{'join': '10.2.0.2:1', '{hosts.FOUND}': '10.1.0.1'}})")
    assert started(log)["gossip"].startswith("10.2.0.1:")


def test_another_server_of_the_folder_is_a_seed_too(machine: Host) -> None:
    log = machine.run(f"node.for_server('10.2.0.1', 2)\n{ON_ALL['sglang']}", FOUND="10.1.0.1")
    until(lambda: len(re.findall("node started.*}", log.read_text())) == 2)
    assert re.findall(r'node started.*"gossip": "([0-9.]+)', log.read_text()) == ["10.2.0.1"] * 2


def test_a_node_restarts_at_its_address_after_the_other_server_has_gone(machine: Host) -> None:
    code = f"""
import signal, subprocess
other = "from kvferry import node; node.for_server('10.2.0.1', 2); print(flush=True); input()"
other = subprocess.Popen([sys.executable, "-c", other], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
other.stdout.readline()
{ON_ALL["sglang"]}
while open("/dev/stderr").read().count("node started") < 2:  # a node logs that only after its socket is open
    time.sleep(0.02)
other.kill(), other.wait()
(keeper,) = node._keepers.values()
os.kill(int(keeper._file.read_text().split()[0]), signal.SIGKILL)
"""
    log = machine.run(code, FOUND="10.1.0.1")
    until(lambda: len(re.findall("node started.*}", log.read_text())) == 3)
    assert re.findall(r'node started.*"gossip": "([0-9.]+)', log.read_text()) == ["10.2.0.1"] * 3


def test_an_advertised_port_goes_with_the_users_address(machine: Host) -> None:
    log = machine.run(ON_ALL["sglang"], FOUND="10.9.0.1", SGLANG_HOST_IP="10.9.0.1", KVFERRY_ADVERTISE=":17946")
    assert started(log)["gossip"] == "10.9.0.1:17946"


def test_a_folder_that_is_not_private_names_the_variable(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr(os, "getuid", lambda: 4242)  # so the folder gets another owner
    with pytest.raises(NodeError, match="only user 4242 can use: set TMPDIR"):
        node.for_server("127.0.0.1", "second-user")


def test_a_node_logs_the_cores_that_it_inherits(machine: Host) -> None:
    log = machine.run("os.sched_setaffinity(0, [min(os.sched_getaffinity(0))]); node.for_server('127.0.0.1', 1)")
    until(lambda: re.search('cores that this node may use.*"cores": 1}', log.read_text()))
