"""Runs `python -m kvferry.selftest` as a user does, with faults. scripts/engines runs it on the simulated GPU."""

from __future__ import annotations

import base64
import contextlib
import getpass
import os
import re
import signal
import socket
import subprocess
import sys
import textwrap
from pathlib import Path
from types import SimpleNamespace

import pytest

from conftest import until
from kvferry import State
from kvferry.node import program
from kvferry.selftest import remote
from kvferry.selftest.engines.processes import free_ports

RIGHT = "every byte is right; a planted wrong byte fails its room"
PRIVATE = "gpu-17.example.org", "alice", "/srv/models", "192.0.2.7", "2001:db8::7"
CAUSE = " ".join(PRIVATE)


class Selftest:
    """The command. `fault` runs in each of its processes, and `in_ranks` only in those of the ranks."""

    def __init__(self, folder, *arguments, fault="", in_ranks="", **variables):
        self.folder = folder = folder / str(len(list(folder.iterdir())))
        folder.mkdir()
        site = "import os, sys, time\nfrom kvferry import limits\n" + textwrap.dedent(fault)
        site += "\nif 'kvferry.selftest.rank' in sys.orig_argv:\n    from kvferry.selftest import cache, rooms\n"
        (folder / "sitecustomize.py").write_text(site + textwrap.indent(textwrap.dedent(in_ranks), "    "))
        path = ":".join([str(folder), *filter(None, [os.environ.get("PYTHONPATH")])])
        variables = os.environ | {"PYTHONPATH": path, "TMPDIR": str(folder), "KVFERRY_RING_MIB": "8", "MARK": str(folder)} | variables
        with (folder / "output").open("w") as output:
            command = [sys.executable, "-m", "kvferry.selftest", *arguments]
            self.process = subprocess.Popen(command, env=variables, stdout=output, stderr=subprocess.STDOUT)

    def family(self):
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if f"MARK={self.folder}".encode() in (process / "environ").read_bytes().split(b"\0"):
                    found.append(process)
        return found

    def wait_for(self, name):
        until(lambda: (self.folder / name).exists())

    def end(self, code):
        """Checks what must hold after every run. Returns the output and the report in it."""
        try:
            self.process.wait(100)
        finally:
            self.process.kill()
        output = (self.folder / "output").read_text()
        assert self.process.returncode == code and "Traceback" not in output, output
        assert not self.family()
        assert [str(path) for path in self.folder.glob("kvferry-*")] == re.findall("The logs are in (.*)", output)
        report = output.partition("---- The report")[2]
        assert code == 2 or report.splitlines()[-1].startswith("FAILED" if code else "Every byte is where it belongs."), output
        private = *PRIVATE, socket.gethostname(), getpass.getuser(), "127."
        assert not [word for word in private if re.search(rf"(?<!\w){re.escape(word)}", report)] and not re.search(r"(?<!\w)/\w", report), (
            report
        )
        return output, report


def stalled(then="time.sleep(600)"):
    """Returns a fault with which the ranks create the file `moving` instead of moving anything."""
    return f"""
        def move(*args):
            open(os.path.join(os.environ["MARK"], "moving"), "w").close()
            {then}
        rooms.Rooms.move = move
    """


def two_hosts(folder, *arguments, decode=None, prefill=None):
    # Loopback addresses of their own, so that no other test has their ports.
    own, other = (f"127.{os.getpid() >> 8 & 127 | 128}.{os.getpid() & 255}.{last}" for last in (1, 2))
    sender = Selftest(folder, "--listen", own, "--peer", other, *arguments, **prefill or {})
    return sender, Selftest(folder, "--listen", other, *arguments, **decode or {})


def key(folder, name):
    (folder / name).write_bytes(base64.b64encode(os.urandom(32)))
    (folder / name).chmod(0o600)
    return {"KVFERRY_GOSSIP_KEY_FILE": str(folder / name)}


def test_it_passes_without_numpy_and_joins_no_cluster(short_path):
    with socket.create_server(("127.0.0.1", 0)) as cluster:
        join = f"127.0.0.1:{cluster.getsockname()[1]}"
        report = Selftest(short_path, fault="sys.modules['numpy'] = None", KVFERRY_JOIN=join, KVFERRY_VERIFY="off").end(0)[1]
        cluster.setblocking(False)
        with pytest.raises(BlockingIOError):
            cluster.accept()
    assert f"with your settings, mapped by shm: {RIGHT}" in report


@pytest.mark.parametrize(
    ("device", "module", "code", "words"), [("cpu", "numpy", 2, "pip install numpy"), ("cuda", "torch", 1, "torch is missing")]
)
@pytest.mark.long
def test_a_missing_library_is_named(short_path, device, module, code, words):
    assert words in Selftest(short_path, "--device", device, fault=f"sys.modules['{module}'] = None").end(code)[0]


@pytest.mark.parametrize("path", ["/srv/models/kvferry", "/bin/false", "/dev/null"])
@pytest.mark.slow
def test_a_program_that_does_not_run_is_named(short_path, path):
    report = Selftest(short_path, fault=f"from kvferry.node import program; program.path = lambda: '{path}'").end(1)[1]
    assert re.search("FAILED: (the program kvferry does not run|kvferry version has ended)", report)


@pytest.mark.parametrize(
    ("fault", "text"),
    [
        (stalled(f"raise OSError('{CAUSE}')"), "-0 has failed to move: OSError"),
        (stalled(f"print('{CAUSE}', flush=True); os.abort()"), "-0 has ended with exit code -6"),
        (
            f"""
            from kvferry import Engine
            Engine.chunk = lambda self, room, *args, **options: self.abort(room, "{CAUSE}")
            """,
            "rooms fail as aborted",
        ),
    ],
    ids=["raises", "dies", "room"],
)
@pytest.mark.long
def test_a_cause_is_printed_but_stays_out_of_the_report(short_path, fault, text):
    output, report = Selftest(short_path, in_ranks=fault).end(1)
    assert text in report and CAUSE in output


OTHER_SLOTS = """
    from kvferry.client.connection import Connection
    if "decode" in sys.orig_argv[-1]:
        import ctypes
        other, usual = ctypes.create_string_buffer(8 << 20), Connection.map
        Connection.map = lambda self, outbox, address, length, **more: usual(self, outbox, ctypes.addressof(other), length, **more)
"""


@pytest.mark.parametrize(
    ("fault", "variable", "code", "line"),
    [
        (OTHER_SLOTS, "1", 1, "FAILED: ring by shm through an outbox: .*; give the servers KVFERRY_HOST_OUTBOX=0"),
        (OTHER_SLOTS, "0", 0, "through an outbox: not tried, because KVFERRY_HOST_OUTBOX is 0"),
        ("limits.OUTBOX_SPARE_HOST_BYTES = 1 << 60", "", 0, "through an outbox: not available"),
    ],
    ids=["wrong bytes", "turned off", "no memory"],
)
@pytest.mark.long
def test_the_outbox_in_host_memory_has_a_verdict_of_its_own(short_path, fault, variable, code, line):
    report = Selftest(short_path, "--device", "cpu", "--no-speed", in_ranks=fault, KVFERRY_HOST_OUTBOX=variable).end(code)[1]
    assert re.search(line, report) and f"ring by shm: {RIGHT}" in report, report


@pytest.mark.slow
def test_a_node_that_refuses_the_users_settings_is_reported(short_path):
    output, report = Selftest(short_path, KVFERRY_PROVIDERS="alice").end(1)
    assert "FAILED: " in report and "alice" in output


@pytest.mark.long
def test_a_rank_that_hangs_is_given_up(short_path):
    # The limit shrinks only once the ranks hang, so that no busy machine misses it earlier.
    fault = """
        del limits.SELFTEST_RANK_SECONDS
        def missing(name):
            if name != "SELFTEST_RANK_SECONDS":
                raise AttributeError(name)
            return 0.5 if os.path.exists(os.environ["MARK"] + "/waiting") else 100
        limits.__getattr__ = missing
    """
    hang = """
        if "decode" in sys.orig_argv[-1]:
            def allocate(*args):
                open(os.environ["MARK"] + "/waiting", "w").close()
                time.sleep(600)
            cache.Memory.__init__ = allocate
    """
    assert re.search("waited in vain for .*-0 to allocate", Selftest(short_path, fault=fault, in_ranks=hang).end(1)[1])


@pytest.mark.slow
def test_a_node_that_dies_is_reported(short_path):
    test = Selftest(short_path, in_ranks=stalled())
    test.wait_for("moving")
    (node,) = [process for process in test.family() if b"--name=prefill" in (process / "cmdline").read_bytes()]
    os.kill(int(node.name), signal.SIGKILL)
    assert "the node of prefill has ended with exit code -9" in test.end(1)[1]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.long
def test_it_listens_only_on_loopback_and_ends_on_a_signal(short_path, number):
    test = Selftest(short_path, in_ranks=stalled(), KVFERRY_BIND="0.0.0.0:0", KVFERRY_HTTP="0.0.0.0:0", KVFERRY_RDMA_RETRIES="3")
    test.wait_for("moving")
    informed = [b"KVFERRY_RDMA_RETRIES=3" in (process / "environ").read_bytes() for process in test.family()]
    sockets = set()
    for fd in [fd for process in test.family() for fd in (process / "fd").iterdir()]:
        with contextlib.suppress(OSError):
            sockets.add(os.readlink(fd))
    rows = [row.split() for kind in ("tcp", "udp", "tcp6", "udp6") for row in Path("/proc/net", kind).read_text().splitlines()[1:]]
    test.process.send_signal(number)
    assert "the selftest was interrupted" in test.end(1)[1]
    assert {row[1].partition(":")[0] for row in rows if f"socket:[{row[9]}]" in sockets} == {"0100007F"}
    assert informed == [True] * 5  # the command, two ranks and two nodes


@pytest.mark.long
def test_output_that_nobody_reads_ends_it_quietly(short_path):
    reader, writer = os.pipe()
    os.close(reader)
    variables = os.environ | {"TMPDIR": str(short_path)}
    done = subprocess.run([sys.executable, "-m", "kvferry.selftest"], stdout=writer, stderr=subprocess.PIPE, env=variables, timeout=100)
    os.close(writer)
    assert (done.returncode, done.stderr) == (1, b"")


def test_a_wrong_byte_in_a_complete_room_is_found(short_path):
    fault = """
        def wrong_parts(self, rank, compare=cache.Memory.wrong_parts):
            self.write(self.load.memory - 1, bytes([self.read(self.load.memory - 1, 1)[0] ^ 1]))
            return compare(self, rank)
        cache.Memory.wrong_parts = wrong_parts
    """
    assert "complete rooms have wrong bytes in words_of_1\n" in Selftest(short_path, in_ranks=fault).end(1)[1]


@pytest.mark.long
def test_a_way_whose_node_refuses_the_cache_is_only_reported(short_path):
    fault = """
        import itertools, kvferry
        def attach(*args, count=itertools.count(), attach=cache.Memory.attach, **options):
            if next(count) == 2:
                raise kvferry.AttachError("this process may lock 8 bytes in all")
            return attach(*args, **options)
        cache.Memory.attach = attach
    """
    output, report = Selftest(short_path, "--device", "cpu", "--no-speed", in_ranks=fault).end(0)
    assert "not available: this process may lock" in output and f"ring by tcp: {RIGHT}" in report


@pytest.mark.long
def test_a_cache_of_a_real_size_is_attached_and_given_back(short_path):
    fault = """
        if "kvferry.selftest" in sys.orig_argv:
            from kvferry.selftest import steps
            def on_one_host(report, prefill, decode, timed, hisparse):
                sides = steps.Sides(report, prefill, decode)
                for host in sides.hosts:
                    host["cards"] = [{"used": True, "driver": "mlx5_core"}]
                steps._time_registration(report, sides, sharers=2)
                with sides.trial(steps.Way(), "check"):
                    sides.move()
            steps.on_one_host = on_one_host
    """
    like_a_gpu = """
        import types, weakref
        from kvferry.device import gpu
        gpu.free_bytes, attached = lambda: 8 << 30, weakref.WeakSet()
        def empty_cache():
            del sys.modules["torch"]
            assert not attached, "the cache is still in use"
        def attach(self, *args, attach=cache.Memory.attach, **options):
            engine = attach(self, *args, **options)
            if not self.load.lengths:
                attached.add(self.bytes)
                sys.modules["torch"] = types.SimpleNamespace(cuda=types.SimpleNamespace(empty_cache=empty_cache))
            return engine
        cache.Memory.attach = attach
    """
    report = Selftest(short_path, "--device", "cpu", fault=fault, in_ranks=like_a_gpu).end(0)[1]
    assert re.findall(r"(\w+) attaches 3.0 GiB of its GPU in [\d.]+ s", report) == ["prefill", "decode"], report
    assert "that time leaves out the NICs" in report


@pytest.mark.long
def test_a_planted_byte_that_is_written_again_is_no_alarm(short_path):
    fault = """
        def write(self, offset, content, write=cache.Memory.write, lost=[]):
            write(self, offset, content) if len(content) > 1 or lost else lost.append(offset)
        cache.Memory.write = write
    """
    assert RIGHT in Selftest(short_path, in_ranks=fault).end(0)[1]


@pytest.mark.long
def test_sums_that_miss_the_planted_byte_fail_it(short_path):
    fault = """
        import ctypes
        from kvferry import native
        from kvferry.device import known
        known.Known.prove_sums = lambda *args: None
        def without_columns(cache, first, error, own=native.library().on_host):
            columns = native.Order.from_address(first).columns
            ctypes.memset(columns.at, 0, columns.length)
            own(cache, first, error)
        native.library().on_host = native.CarryOut(without_columns)
    """
    report = Selftest(short_path, "--device", "cpu", "--no-speed", in_ranks=fault).end(1)[1]
    assert "ring by tcp: the checksums have missed a planted wrong byte" in report and "and views: every byte is right" in report


@pytest.mark.slow
def test_two_hosts_with_a_key_and_certificates_print_the_same_report(short_path, tmp_path):
    subprocess.run([program.path(), "keygen", tmp_path / "keys", "--node", "any"], check=True)
    files = {"GOSSIP_KEY_FILE": "gossip.key", "TLS_CA": "ca.crt", "TLS_CERT": "tls.crt", "TLS_KEY": "tls.key"}
    credentials = {f"KVFERRY_{name}": str(tmp_path / "keys" / "any" / file) for name, file in files.items()}
    small = "from kvferry.selftest.load import LOADS; LOADS['speed-on-cpu'] = LOADS['check']"
    options = {"fault": "limits.SELFTEST_TIMED_SECONDS = 0.1", "in_ranks": small, "KVFERRY_PROVIDERS": "tcp", **credentials}
    prefill, decode = (test.end(0)[1] for test in two_hosts(short_path, "--device", "cpu", prefill=options, decode=options))
    assert prefill == decode and f"ring by tcp, for 1 of 1 pairs of ranks: {RIGHT}" in prefill
    assert re.search(r"from prefill: +\d[\d.e-]*\n", prefill)


@pytest.mark.parametrize("in_file", [False, True])
@pytest.mark.long
def test_hosts_with_different_keys_do_not_meet(short_path, in_file):
    def credentials(name):
        if not in_file:
            return key(short_path, name)
        (file := short_path / f"{name}.yaml").write_text(f"gossip-key-file: {key(short_path, name)['KVFERRY_GOSSIP_KEY_FILE']}")
        return {"KVFERRY_CONFIG": str(file)}

    prefill, decode = ({"fault": "limits.SELFTEST_PEER_SECONDS = 2", **credentials(name)} for name in "ab")
    for test in two_hosts(short_path, prefill=prefill, decode=decode):
        output, report = test.end(1)
        assert "waited in vain for the other host" in report and "the same key" in output


@pytest.mark.long
def test_a_failure_on_the_listening_host_reaches_both_reports(short_path):
    for test in two_hosts(short_path, decode={"in_ranks": f"cache.Memory.attach = lambda *args, **options: open('{CAUSE}')"}):
        output, report = test.end(1)
        assert "decode-0 has failed to attach: FileNotFoundError" in report and CAUSE in output


@pytest.mark.parametrize("killed", [0, 1], ids=["prefill", "decode"])
@pytest.mark.long
def test_a_host_notices_that_the_other_is_killed(short_path, killed):
    hosts = two_hosts(short_path, **{("prefill", "decode")[killed]: {"in_ranks": stalled()}})
    hosts[killed].wait_for("moving")
    hosts[killed].process.kill()
    hosts[killed].process.wait()
    assert "FAILED: the other host has ended its selftest" in hosts[1 - killed].end(1)[1]
    until(lambda: not hosts[killed].family())


def test_a_port_in_use_is_reported(short_path):
    with socket.create_server(("127.0.0.1", free_ports(1)[0])) as taken:
        output, report = Selftest(short_path, "--listen", f"127.0.0.1:{taken.getsockname()[1]}").end(1)
    assert "does not start" in report and "in use" in output


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ("--device tpu", "--device: got tpu"),
        ("--listen 0.0.0.0", "want the one address"),
        ("--peer 127.0.0.1:65535", "--peer: got the port 65535"),
        ("--listen 127.0.0.1:0", "--listen: got the port 0"),
        ("--listen 127.0.0.1 --peer 127.0.0.1", "want the address of the other host"),
        ("--listen 127.0.0.1 --engine vllm", "--engine runs on one host"),
    ],
)
@pytest.mark.one_in(3)
@pytest.mark.slow
def test_a_wrong_command_line_exits_with_2(short_path, arguments, text):
    assert text in Selftest(short_path, *arguments.split()).end(2)[0]


def test_the_last_message_arrives_although_the_sender_has_seen_the_other_host_go(monkeypatch):
    room = SimpleNamespace(state=None, value=b'["end", null]\n', cause=None)
    receiver = SimpleNamespace(pairs={"from-prefill": SimpleNamespace(ready=True)}, receive=lambda *_, **__: room)
    monkeypatch.setattr(remote.Mail, "_attach", lambda _, role, name: receiver if role == "decode" else SimpleNamespace(pairs={}))
    mail = remote.Mail("decode", SimpleNamespace(check=lambda: None))
    assert mail.poll() is None
    room.state = State.COMPLETE
    assert mail.poll() == ["end", None]
    room.state, receiver.pairs = None, {}
    with pytest.raises(remote.Failure, match="the other host has ended"):
        mail.poll()
