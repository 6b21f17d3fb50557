"""The decisions of `python -m kvferry.selftest --engine`, and how it ends. scripts/engines runs it with the real engines."""

import math
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from conftest import until
from kvferry import limits
from kvferry.selftest.engines import devices
from kvferry.selftest.engines.pair import only_gpu
from kvferry.selftest.engines.server import Failure, values
from kvferry.selftest.engines.sglang_cpu import STAND_IN
from kvferry.selftest.engines.tokens import Reference, Token, difference

NEAR, FAR = 0.9 * limits.SELFTEST_TIE, 1.1 * limits.SELFTEST_TIE


@pytest.mark.parametrize(
    ("token", "reference", "want"),
    [
        (Token(7, -1), Reference(-1, Token(7, -1)), ""),
        (Token(7, -1 - NEAR), Reference(-1, Token(7, -1)), ""),
        (Token(8, -1), Reference(-1 - NEAR, Token(7, -1)), ""),
        (Token(8, -1 - FAR), Reference(-1 - FAR, Token(7, -1)), "token 2: got 8, want 7"),
        (Token(7, -1 - FAR), Reference(-1, Token(7, -1)), "the log-probability of token 2"),
        (Token(7, -1), Reference(-1 - FAR, Token(7, -1 - FAR)), "the log-probability of token 2"),
        (Token(7, math.nan), Reference(-1, Token(7, -1)), "the log-probability of token 2"),
        (Token(7, -1), Reference(math.nan, Token(7, math.nan)), "token 2"),
    ],
)
def test_only_a_near_tie_excuses_a_difference(token, reference, want):
    got = difference([Token(3, -2), token], [Reference(-2, Token(3, -2)), reference])
    assert got.startswith(want) and bool(got) == bool(want)


@pytest.mark.parametrize(
    ("device", "build", "gpus", "want"),
    [
        ("shared", "", 0, []),
        ("shared", "", 1, [0]),
        ("shared", "gpu", 8, [0, 1]),
        ("shared", "cpu", 8, []),
        ("cpu", "", 8, []),
        ("cuda", "", 2, [0, 1]),
        ("cuda:3", "gpu", 4, [3]),
        ("cuda", "", 0, Failure),
        ("cuda:4", "", 4, Failure),
        ("cuda", "cpu", 2, devices.Unusable),
        ("cpu", "gpu", 2, devices.Unusable),
        ("shared", "gpu", 0, devices.Unusable),
    ],
)
def test_the_servers_take_up_to_two_gpus(device, build, gpus, want):
    if isinstance(want, list):
        assert devices.choose(device, build, gpus) == want
    else:
        with pytest.raises(want):
            devices.choose(device, build, gpus)


def test_a_server_gets_only_a_gpu_that_the_user_has_made_visible():
    assert only_gpu(1, {}) == {"CUDA_VISIBLE_DEVICES": "1"}
    assert only_gpu(1, {"CUDA_VISIBLE_DEVICES": "4, GPU-ab"}) == {"CUDA_VISIBLE_DEVICES": "GPU-ab"}
    assert only_gpu(0, {"HIP_VISIBLE_DEVICES": "6,7"}) == {"HIP_VISIBLE_DEVICES": "6"}


def test_a_metric_is_found_by_its_whole_name_and_a_label():
    text = '# HELP a_total 5\na_total{x="1",y="2"} 3\na_total{x="2"} 4e0\na_total_more 9\nb 1.0\n'
    assert [values(text, *asked) for asked in (["a_total"], ["a_total", 'x="2"'], ["b"], ["a"])] == [[3, 4], [4], [1], []]


def test_the_package_has_the_stand_ins():
    subprocess.run([sys.executable, "-c", "import sgl_kernel.mamba"], env=os.environ | {"PYTHONPATH": str(STAND_IN)}, check=True)


def start(folder, *arguments, server=""):
    """Starts the command. server: the program that takes the place of SGLang's."""
    if server:
        (folder / "sglang").mkdir()
        (folder / "sglang" / "__init__.py").touch()
        (folder / "sglang" / "launch_server.py").write_text(server)
    command = [sys.executable, "-m", "kvferry.selftest", *arguments]
    variables = os.environ | {"TMPDIR": str(folder), "KVFERRY_JOIN": "127.0.0.1:0"}
    return subprocess.Popen(command, cwd=folder, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def end(process, code):
    output = process.communicate(timeout=60)[0]
    assert process.returncode == code and "Traceback" not in output, output
    return output


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ("--engine other", "invalid choice"),
        ("--engine vllm", "cannot import vllm"),
        ("--engine sglang --device tpu", "--device: got tpu, want cpu"),
        ("-- --dtype float32", "want --engine"),
    ],
)
@pytest.mark.one_in(2)
@pytest.mark.slow
def test_a_wrong_command_line_or_a_missing_engine_exits_with_2(tmp_path, arguments, text):
    assert text in end(start(tmp_path, *arguments.split()), 2)


# Has a child that leaves the session and ignores SIGTERM, as a draining node does. Prefill then does what the last flag says.
SERVER = """
import os, pathlib, subprocess, sys, time
role = sys.argv[sys.argv.index("--disaggregation-mode") + 1]
child = subprocess.Popen(["sh", "-c", "trap '' TERM; exec sleep 600"], start_new_session=True)
pathlib.Path(role).write_text(f"{os.getpid()} {child.pid}")
while role == "decode" or sys.argv[-1] != "--crash" or not os.path.exists("decode"):
    time.sleep(0.1)
sys.exit(f"no memory; KVFERRY_JOIN is {os.environ.get('KVFERRY_JOIN')}, KVFERRY_VERIFY {os.environ['KVFERRY_VERIFY']}")
"""


def check_nothing_is_left(folder, output):
    pids = [pid for role in ("prefill", "decode") for pid in (folder / role).read_text().split()]
    assert not [pid for pid in pids if Path("/proc", pid).exists()]
    assert [str(path) for path in folder.glob("kvferry-*")] == re.findall("logs: +(.*)", output)


@pytest.mark.slow
def test_a_server_that_ends_is_reported_with_its_log(tmp_path):
    output = end(start(tmp_path, "--engine", "sglang", "--device", "cpu", "--", "--crash", server=SERVER), 1)
    assert "start FAILED: prefill has ended with exit code 1" in output and "no memory; KVFERRY_JOIN is None, KVFERRY_VERIFY all" in output
    check_nothing_is_left(tmp_path, output)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.one_in(2)
@pytest.mark.slow
def test_a_signal_ends_every_descendant(tmp_path, number):
    process = start(tmp_path, "--engine", "sglang", "--device", "cpu", server=SERVER)
    until(lambda: all((tmp_path / role).exists() and (tmp_path / role).read_text() for role in ("prefill", "decode")))
    process.send_signal(number)
    output = end(process, 1)
    assert "interrupted" in output
    check_nothing_is_left(tmp_path, output)
