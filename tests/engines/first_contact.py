"""Serves one request across two hosts whose servers have KVFerry's wheel and a gossip key, and no other setting."""

from __future__ import annotations

import base64
import contextlib
import functools
import json
import os
import platform
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from . import quick_start
from .hosts import ADDRESSES, Host, hosts
from .lab import ROOT, Workplace
from .models import ANSWER_TOKENS
from .processes import Process

# Prefill answers on A, and decode on B. Hosts that are namespaces have one name, so their servers need unlike ports.
PREFILL, DECODE = f"http://{ADDRESSES['A']}:8100", f"http://{ADDRESSES['B']}:8200"


def serve(lab: Workplace, model: Path, environment: Mapping[str, str], servers: Sequence[tuple[str, str]], router: str) -> str:
    """Checks that the first request gets its cache.

    servers: a host and a command for each. Those of one host share no folder, as in containers.
    router: a command that listens on port 8000 of A.
    """
    (key := lab.scratch() / "gossip.key").write_bytes(base64.b64encode(os.urandom(32)))
    site, running = _from_wheel(lab), list[Process]()
    variables = {name: value for name, value in environment.items() if not name.startswith("KVFERRY_") and not name.endswith("_HOST_IP")}
    variables |= {"KVFERRY_GOSSIP_KEY_FILE": str(key), "no_proxy": "*", "GLOO_SOCKET_IFNAME": "eth0"}
    variables["PYTHONPATH"] = variables["PYTHONPATH"].replace(str(lab.site), str(site))
    variables["PATH"] = f"{site}/bin:{Path(sys.executable).parent}:{variables['PATH']}"
    body = json.dumps({"model": str(model), "prompt": quick_start.PROMPT, "max_tokens": ANSWER_TOKENS, "temperature": 0})
    with hosts(ADDRESSES) as prefixes, contextlib.ExitStack() as stack:
        for name, prefix in prefixes.items():  # engines find their address by the default route
            subprocess.run([*prefix, "ip", "route", "add", "default", "dev", "eth0", "src", ADDRESSES[name]], check=True)
        for host, command in servers:
            stack.callback(Host(prefixes[host], lab.scratch(), variables, running).start(command).stop)
        a, b = (Host(prefixes[name], lab.scratch(), variables, running) for name in "AB")
        a.run(f"curl -fsS {PREFILL}/health {DECODE}/health", [])
        decode = next(process for process in running if "8200" in process.name)
        assert "work together" not in decode.log.read_text(), "the servers have met before the first request"
        stack.callback(a.start(router).stop)
        a.run("curl -fsS 127.0.0.1:8000/readiness", [])
        answer = a.run(f"curl -sS 127.0.0.1:8000/v1/completions -H 'Content-Type: application/json' -d '{body}'", [])
        assert '"choices"' in answer, f"the first request got {answer}\n{decode.tail()}"
        quick_start.check_answer(lab, model, json.loads(answer))
        node = re.findall(r'serving HTTP.*"address": ?"([^"]+)"', decode.log.read_text())[-1]
        rooms = json.loads(b.run(f"kvferry rooms --ended -o json --address {node}", ['"role": ?"decode"']))["rooms"]
        assert [room["outcome"] for room in rooms if room["role"] == "decode"] == ["complete"], f"got {rooms}, want one complete room"
    return "the first request has got its cache from another host, and the answer is right"


@functools.cache
def _from_wheel(lab: Workplace) -> Path:
    """Returns a folder with the package, installed from the wheel that users get."""
    site, machine = lab.scratch(), platform.machine()
    subprocess.run([ROOT / "scripts" / "wheels", machine], check=True, stdout=subprocess.DEVNULL)
    [wheel] = (ROOT / "dist").glob(f"*manylinux*_{machine}.whl")
    subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--no-index", "--target", site, wheel], check=True)
    return site
