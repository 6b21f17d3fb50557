"""The native threads as guests in another program's process."""

from __future__ import annotations

import contextlib
import ctypes
import gc
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest
from engines.orders import Held
from engines.sums import CASES, Bench

from conftest import until
from kvferry import limits, native
from kvferry.client.connection import frame as frame_of
from kvferry.client.messages import ToEngine, ToNode
from kvferry.device.local import LocalNode
from test_connection import frame, read

SMALL = CASES["short rows"]
FAULTS = signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGTRAP, signal.SIGSYS
unsanitized = pytest.mark.skipif("KVFERRY_TEST_LIBRARY" in os.environ, reason="a sanitizer has its own allocator and threads")


@pytest.fixture
def made():
    with contextlib.closing(Bench(SMALL)) as bench:
        yield bench


def threads():
    """Returns the status of each of the library's threads, by its number."""
    found = {}
    for task in Path("/proc/self/task").iterdir():
        with contextlib.suppress(OSError):
            status = dict(line.split(":\t", 1) for line in (task / "status").read_text().splitlines() if ":\t" in line)
            found |= {task.name: status} if status["Name"] in ("kvferry-socket", "kvferry-orders") else {}
    return found


@pytest.fixture
def own():
    """Returns a function like `threads`, for those that start later."""
    before = threads().keys()
    return lambda: [status for number, status in threads().items() if number not in before]


def test_the_threads_take_only_their_own_faults_and_sleep_when_idle(own, made):
    def switches():
        return [(status["voluntary_ctxt_switches"], status["nonvoluntary_ctxt_switches"], status["State"]) for status in own()]

    def is_still():
        before = switches()
        time.sleep(0.3)
        return switches() == before and all(state.startswith("S") for *_, state in before)

    made.check(made.order())
    until(lambda: len(own()) == 2)
    for status in own():
        assert all(
            int(status["SigBlk"], 16) >> (number - 1) & 1 for number in (signal.SIGINT, signal.SIGTERM, signal.SIGPIPE, signal.SIGPROF)
        )
        assert not any(int(status["SigBlk"], 16) >> (number - 1) & 1 for number in FAULTS)
    assert not signal.pthread_sigmask(signal.SIG_BLOCK, [])
    until(is_still)


def test_the_sign_of_life_needs_no_gil(made, monkeypatch):
    monkeypatch.setattr(limits, "LOOK_SECONDS", 0.01)
    keeps, buffer = ctypes.PyDLL(None), ctypes.create_string_buffer(10 * len(alive := frame_of(ToNode(alive={}))))
    made.node.socket.settimeout(None)
    made.node.connection.stay_alive()
    keeps.recv(made.node.socket.fileno(), buffer, len(buffer), socket.MSG_WAITALL)
    assert buffer.raw == 10 * alive


class Mallinfo(ctypes.Structure):
    _fields_ = (("fields", ctypes.c_size_t * 10),)


@unsanitized
@pytest.mark.slow
def test_connections_leave_nothing_behind(own, made):
    def use():
        node = LocalNode(made.ring.cache)
        node.run(made.order(), made.scatter(b"ab"))
        node.connection.map(1, 0, 0, in_place=False)
        node.give(*[made.order()] * 20, ToEngine().order)
        socket.send_fds(node.socket, [frame(shared={}) + frame(failed={"text": "x" * 10_000}) * 2], [0])
        os.close(read(node.connection, 1)[0][1])
        socket.send_fds(node.socket, [frame(shared={}) + frame(failed={"text": "x" * 10_000})[:-1]], [0])
        node.connection._send_with(bytes(1 << 20), ())
        node.close()

    def state():
        gc.collect()
        *_, mapped, _, _, used, _, _ = mallinfo().fields
        return used + mapped, len(os.listdir("/proc/self/fd"))

    mallinfo = getattr(ctypes.CDLL(None), "mallinfo2", None) or pytest.skip("needs glibc 2.33")
    mallinfo.restype, count = Mallinfo, 300
    for _ in range(20):
        use()
    before = state()
    for _ in range(count):
        use()
    after = state()
    # A leak grows with the count. The threads of earlier tests may still open or close a few descriptors.
    assert after[0] - before[0] < count * 32 and after[1] - before[1] < count // 10, (before, after)
    until(lambda: len(own()) == 2)


def test_a_closed_connection_touches_no_file_that_has_taken_its_numbers(made):
    connection = made.node.connection
    connection.close()
    with contextlib.ExitStack() as stack:
        files = [stack.enter_context(tempfile.TemporaryFile()) for _ in range(8)]
        for call in (
            connection.stay_alive,
            connection.finish,
            connection.retire,
            connection.close,
            lambda: connection.send(ToNode(alive={})),
        ):
            call()
        with pytest.raises(ConnectionError, match="closed"):
            list(connection.read())
        assert not any(os.fstat(file.fileno()).st_size for file in files)


@unsanitized
def test_a_forked_child_keeps_no_socket_and_disturbs_no_order(made):
    held, (reader, writer) = Held(made.ring.cache), os.pipe()
    made.node.give(order := made.order())
    assert held.reached.wait(30)
    if not (child := os.fork()):
        try:
            made.node.connection.send(order)
            made.node.connection.retire()
            made.node.connection.close()
            os.close(writer)
            os.read(reader, 1)
            os._exit(0)
        finally:
            os._exit(1)
    held.release()
    assert made.node.receive().done.sums[0].results == made.want(order)
    made.node.connection.close()
    assert made.node.socket.recv(1) == b""
    os.close(writer)
    os.close(reader)
    assert os.waitpid(child, 0)[1] == 0


EXITS = """
import sys, threading, time
import conftest
from engines.orders import Held, intercept
from engines.sums import CASES, Bench
from kvferry import limits
limits.EXIT_SECONDS = 0.3
made = Bench(CASES["state of many rounds"])
if sys.argv[1] == "hangs":
    held = Held(made.ring.cache)
elif sys.argv[1] == "calls Python":
    intercept(made.ring.cache, lambda orders, carry_out: (time.sleep(0.01), carry_out()))
made.node.give(*[made.order()] * 2000)
"""


@pytest.mark.parametrize("state", ["works", "hangs", "calls Python"])
@pytest.mark.slow
def test_the_interpreter_exits_cleanly_whatever_the_thread_does(state):
    done = subprocess.run([sys.executable, "-c", EXITS, state], cwd=Path(__file__).parent, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")


CRASHES = """
import ctypes, faulthandler, mmap, resource, sys, tempfile
import conftest
from engines.sums import CASES, Bench
from kvferry import native
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
faulthandler.enable()
made = Bench(CASES["short rows"])
if sys.argv[1] == "Aborted":
    made.ring.cache.carry_out = native.CarryOut(("abort", ctypes.CDLL(None)))
elif sys.argv[1] == "Segmentation fault":
    made.ring.cache.ring = 4096
else:
    file = tempfile.TemporaryFile()
    file.truncate(4096)
    memory = mmap.mmap(file.fileno(), 4096)
    file.truncate(0)
    made.ring.cache.ring = ctypes.addressof(ctypes.c_char.from_buffer(memory))
made.node.run(made.scatter(b"ab"))
"""


@unsanitized
@pytest.mark.parametrize("fault", ["Segmentation fault", "Bus error", "Aborted"])
@pytest.mark.slow
def test_a_fault_on_a_native_thread_reaches_the_handler_of_the_process(fault):
    done = subprocess.run([sys.executable, "-c", CRASHES, fault], cwd=Path(__file__).parent, capture_output=True, text=True, timeout=60)
    assert done.returncode < 0 and f"Fatal Python error: {fault}" in done.stderr, done


def test_the_library_needs_only_libc_and_exports_only_its_own_names():
    if "KVFERRY_TEST_LIBRARY" not in os.environ:
        needed = subprocess.run(["readelf", "-d", native.PATH], capture_output=True, text=True, check=True).stdout
        assert all("libc.so" in line or "libpthread" in line for line in needed.splitlines() if "NEEDED" in line), needed
    assert not hasattr(ctypes.CDLL(str(native.PATH)), "start_thread")
