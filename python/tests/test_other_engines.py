"""What the author of another engine does by docs/other-engines.md, and the mistakes that are likely there."""

from __future__ import annotations

import base64
import contextlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from conftest import TOKENS, Pair, until
from kvferry import AttachError, Component, Engine, Model, Pages, Prefill, Region, State, Tensor
from kvferry.device import Cache, DeviceEngine

ROOT = Path(__file__).parents[2]
ALONE = "no prefill instance is known"

SERVER = """
import sys, time
from kvferry import *
from kvferry.node import for_server

role, host, step = sys.argv[1:]
cache = Region(1 << 16).array((8, 4, 1, 8), "float32")
model = Model("m", [Component("k", [0], 1, 32, "f32")])
tensors = [Tensor.of("k", {0: cache})]
engine = Engine.attach(for_server(host, 8998), role=role, instance=role, model=model, tensors=tensors, software="t", hashes=True)
number, prompt, free, digest = 1, range(4), [5], b"h"
exec(step)
if role == "prefill":
    cache[3] = 7
    engine.chunk(engine.open(number, length=4, hash=digest), 4, [Pages([3])], last=True)
    print("computed", flush=True)
else:
    room.wait()
    print(f"ended: {room.cause} {cache[5].mean()}", flush=True)  # in one write, because the test and the node have the file too
time.sleep(120)
"""
ADDRESSES = {"prefill": "10.0.0.1", "decode": "10.0.0.2"}


@pytest.fixture
def serve(short_path: Path) -> Iterator[Callable[[str, str], Path]]:
    """Returns a function that starts a role's server with a line of code, and returns its log. Each role has a network namespace."""
    if not shutil.which("ip") or subprocess.run(["unshare", "--net", "true"], check=False).returncode:
        pytest.skip("network namespaces need root and iproute2")
    (key := short_path / "gossip.key").write_bytes(base64.b64encode(os.urandom(32)))
    with contextlib.ExitStack() as stack:

        def start(*command: str, **more: Any) -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen(command, **more))
            stack.callback(process.kill)
            return process

        def on(role: str) -> tuple[str, str]:
            return "nsenter", f"--net=/proc/{hosts[role].pid}/ns/net"

        def server(role: str, step: str) -> Path:
            (temporary := short_path / role).mkdir()
            # The namespaces could share memory, which hosts cannot.
            variables = {"KVFERRY_GOSSIP_KEY_FILE": str(key), "TMPDIR": str(temporary), "KVFERRY_PROVIDERS": "tcp"}
            with (log := temporary / "log").open("w") as file:
                start(
                    *on(role),
                    sys.executable,
                    "-c",
                    SERVER,
                    role,
                    ADDRESSES[role],
                    step,
                    env=os.environ | variables,
                    stdout=file,
                    stderr=file,
                )
            return log

        hosts = {role: start("unshare", "--net", "sh", "-c", "echo; exec sleep 600", stdout=subprocess.PIPE) for role in ADDRESSES}
        assert all(host.stdout and host.stdout.readline() for host in hosts.values())
        subprocess.run([*on("prefill"), *f"ip link add eth0 type veth peer name eth0 netns {hosts['decode'].pid}".split()], check=True)
        for role, address in ADDRESSES.items():
            batch = f"address add {address}/24 dev eth0\nlink set eth0 up\nlink set lo up\n"
            subprocess.run([*on(role), "ip", "-batch", "-"], input=batch, text=True, check=True)
        yield server


def step_for_hosts(role: str) -> str:
    (line,) = re.findall(rf"^.*  # at {role}$", (ROOT / "docs" / "other-engines.md").read_text(), re.MULTILINE)
    return str(line)


@pytest.mark.slow
def test_the_steps_for_hosts_move_a_cache(serve: Callable[[str, str], Path]) -> None:
    prefill = serve("prefill", step_for_hosts("prefill"))
    until(lambda: "computed" in prefill.read_text())
    decode = serve("decode", step_for_hosts("decode"))
    until(lambda: "ended:" in decode.read_text())
    assert "ended: None 7.0" in decode.read_text() and ALONE not in decode.read_text()


@pytest.mark.slow
def test_a_decode_without_a_contact_warns_once_and_names_the_remedy(serve: Callable[[str, str], Path]) -> None:
    serve("prefill", step_for_hosts("prefill"))
    decode = serve("decode", step_for_hosts("decode").replace("contact=", "address=").replace("hash=", "limit=8, hash="))
    until(lambda: "ended:" in decode.read_text())
    (warning,) = (line for line in decode.read_text().splitlines() if ALONE in line)
    assert "Prefill(contact=...)" in warning and "KVFERRY_GOSSIP_KEY_FILE" not in warning


def test_the_example_ends_with_no_server_lost(short_path: Path) -> None:
    environment = os.environ | {"TMPDIR": str(short_path)}
    done = subprocess.run([sys.executable, ROOT / "examples" / "tensor.py"], env=environment, capture_output=True, text=True, check=True)
    assert "mean of its pages: 1.5 2.5" in done.stdout and "lost" not in done.stderr


def attach(pair: Pair, by_ring: bool, held: str, declared: str) -> Engine:
    cache = Region(1 << 16).array((8, 4, 1, 16), held)
    model = Model("halves", [Component("k", [0], 1, 16 * cache.itemsize, declared)])
    more: dict[str, Any] = {"role": "decode", "instance": f"halves-{next(pair.numbers)}", "model": model, "software": "t"}
    if by_ring:
        return DeviceEngine.of(pair.nodes[1].socket, [Cache.of("k", [np.array(cache)])], **more)
    return Engine.attach(pair.nodes[1].socket, tensors=[Tensor.of("k", {0: cache})], **more)


@pytest.mark.parametrize("by_ring", [False, True])
def test_only_the_other_type_of_16_bits_is_refused(own_pair: Pair, by_ring: bool) -> None:
    for declared in "bf16", "torch.bfloat16":
        with pytest.raises(AttachError, match=f"dtype of component k: got {declared}, want the f16 of its arrays"):
            attach(own_pair, by_ring, "float16", declared)
    for held, declared in ("float16", "f16"), ("float16", "half"), ("float16", "uint8"), ("int16", "bf16"), ("uint8", "f16"):
        attach(own_pair, by_ring, held, declared).close()


def test_bf16_is_refused_as_f16(own_pair: Pair) -> None:
    """numpy lacks that type, so the tensor has torch's name for it."""
    tensor = replace(Tensor.of("k", {0: Region(1 << 16).array((8, 4, 1, 16), "int16")}), array_dtypes=frozenset({"torch.bfloat16"}))

    def attach_as(dtype: str) -> Engine:
        model = Model("m", [Component("k", [0], 1, 32, dtype)])
        return Engine.attach(own_pair.nodes[1].socket, role="decode", instance="halves", model=model, tensors=[tensor], software="t")

    with pytest.raises(AttachError, match="got f16, want the bf16 of its arrays"):
        attach_as("f16")
    attach_as("bf16").close()


@pytest.mark.parametrize("pages", [[7, 8, 9], Pages([7, 8, 9])])
def test_bare_pages_fail_the_room_with_an_example(pair: Pair, pages: Any) -> None:
    room = pair.decode.engine.receive(next(pair.numbers), Prefill("prefill"), length=TOKENS, pages=pages, hash=b"h")
    assert room.cause and room.cause.kind == "bad-call" and "want a list of Pages, such as [Pages(" in room.cause.text


def test_each_chunk_may_name_the_whole_table(own_pair: Pair) -> None:
    prefill, decode, length = own_pair.prefill, own_pair.decode, 3 * TOKENS
    prefill.cache[1][[4, 2, 6]] = 7
    sent = prefill.engine.open(1, length=length)
    for tokens in TOKENS + 1, length:
        prefill.engine.chunk(sent, tokens, [Pages([4, 2, 6])], last=tokens == length)
    room = decode.engine.receive(1, Prefill(), length=length, pages=[Pages([0, 1, 2])])
    assert room.wait(30) and room.state is State.COMPLETE and (decode.cache[1][:3] == 7).all()
