"""The package works with a Python that was built for an old system. tests/wheels/run uses a real one."""

from __future__ import annotations

import errno
import os
import re
import select
import socket
import subprocess
from pathlib import Path

import pytest

import kvferry
from kvferry import linux
from kvferry.client import connection

# What Python has only if the headers of its build were newer than those of glibc 2.17 and Linux 3.10.
OPTIONAL = r"\b(os\.(memfd_create|MFD_|pidfd_|P_PIDFD|copy_file_range|getrandom)|fcntl\.F_(\w*SEAL|OFD_)|signal\.pidfd_|mmap\.MADV_FREE)"


def test_no_module_uses_what_such_a_python_lacks():
    sources = list(Path(kvferry.__file__).parent.rglob("*.py"))
    assert sources
    assert [(source.name, found[0]) for source in sources for found in re.finditer(OPTIONAL, source.read_text())] == []


def test_a_memfd_is_not_inherited_and_its_errors_are_raised():
    with open(linux.memfd_create("named"), "rb") as file:
        assert not os.get_inheritable(file.fileno())
        assert "memfd:named" in os.readlink(f"/proc/self/fd/{file.fileno()}")
    with pytest.raises(OSError) as raised:
        linux.memfd_create("x" * 300)
    assert raised.value.errno == errno.EINVAL


def test_a_pidfd_shows_the_exit():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child, open(linux.pidfd_open(child.pid), "rb") as process:
        assert not select.select([process], [], [], 0)[0]
        child.communicate()
        assert select.select([process], [], [], 0)[0]
    with pytest.raises(OSError):
        linux.pidfd_open(0)


def test_a_node_is_watched_on_a_kernel_before_6_5(monkeypatch):
    monkeypatch.setattr(connection, "_SO_PEERPIDFD", 9999)
    ours, theirs = socket.socketpair()
    link = connection.Connection(ours)
    with theirs, open(link.process(), "rb") as process:
        assert f"Pid:\t{os.getpid()}\n" in Path(f"/proc/self/fdinfo/{process.fileno()}").read_text()
    link.close()
