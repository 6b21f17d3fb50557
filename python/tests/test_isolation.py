"""Tests run beside each other and beside Go's. These show that they do not disturb each other."""

import logging
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import conftest
from kvferry import limits
from kvferry.selftest.engines import processes

log = logging.getLogger("kvferry")


def test_the_nodes_ports_are_neither_those_of_go_nor_the_selftests_nor_the_kernels():
    source = (Path(__file__).parents[2] / "tests/support/ports/ports.go").read_text()
    of_go = range(*map(int, re.search(r"first, end = (\d+), (\d+)", source).groups()))
    of_kernel = range(int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0]), 1 << 16)
    own = range(conftest._PORTS[0], conftest._PORTS[-1] + limits.NODE_PORTS)
    assert set(own).isdisjoint([*of_go, *processes.PORTS, *of_kernel])


@pytest.fixture(scope="module")
def earlier():
    """A thread that an earlier test has left."""
    with ThreadPoolExecutor(1) as thread:
        thread.submit(int).result()
        yield thread


def test_the_log_of_a_test_has_only_its_own_threads(earlier, caplog):
    earlier.submit(log.warning, "earlier").result()
    log.warning("own")
    with ThreadPoolExecutor(1) as thread:
        thread.submit(log.warning, "own thread").result()
    assert caplog.messages == ["own", "own thread"]
