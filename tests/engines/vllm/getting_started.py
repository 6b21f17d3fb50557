"""Runs the blocks of docs/getting-started.md and docs/engines.md as a new user would, and checks what they print."""

from __future__ import annotations

import contextlib
import importlib.metadata
import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

from .. import quick_start
from ..hosts import ADDRESSES, Host, hosts
from ..lab import ROOT
from ..models import WIDE_HEADS
from ..processes import Process
from ..report import Skip
from .lab import Lab
from .servers import BLOCK, CACHE_BYTES, LONGEST, cpu_environment

# The only change to the page's commands: what vLLM needs on a small machine without a GPU.
ON_A_CPU = f" --dtype float32 --enforce-eager --max-model-len {LONGEST} --block-size {BLOCK} --kv-cache-memory-bytes {CACHE_BYTES}"
# For each shell block not marked "keeps running": a part of its command, and the patterns that its output must match.
EXPECTED = {
    "/dev/urandom": [],
    "kvferry preflight": [r"\bready\b.*tcp"],
    "/v1/completions": ['"choices"'],
    "kvferry room ": ["cmpl-", "complete", "granted by decode", "all data arrived"],
    "/api/v1/query": [rf'"role":"{role}"\}},"value":\[[\d.]+,"1"\]' for role in ("prefill", "decode")],
}
BROWSER = (
    "chromium --headless --no-sandbox --disable-gpu --no-first-run --disable-background-networking --disable-component-update "
    "--user-data-dir=browser --virtual-time-budget=3000 --dump-dom"
)


def walk(lab: Lab) -> str:
    """Follows the guide from a clone to a first request. The commands, the node's web page and Prometheus must all show that request."""
    if missing := [program for program in ("curl", "chromium", "prometheus") if not shutil.which(program)]:
        raise Skip(f"not installed: {', '.join(missing)}")
    lab.stop()
    page = (ROOT / "docs" / "getting-started.md").read_text()
    (_, _, install), *blocks = re.findall(r"```sh\n# on (A|B|each host)(, keeps running)?\n(.*?)\n```", page, re.DOTALL)
    assert 1 + len(blocks) == page.count("```sh"), "a block does not say where it runs"
    assert install == "pip install .", "the page's first block must be `pip install .`, because scripts/engines tests that installation"
    environment = user_environment(lab)
    del environment["VLLM_HOST_IP"]
    running: list[Process] = []
    with hosts(ADDRESSES) as prefixes, contextlib.ExitStack() as stack:
        for name, prefix in prefixes.items():  # vLLM finds its address by the default route
            subprocess.run([*prefix, "ip", "route", "add", "default", "dev", "eth0", "src", ADDRESSES[name]], check=True)
        shells = {name: Host(prefix, lab.scratch(), environment, running) for name, prefix in prefixes.items()}
        for host, keeps_running, script in blocks:
            if keeps_running:
                stack.callback(shells[host].start(script + ON_A_CPU if "vllm serve" in script else script).stop)
                continue
            [patterns] = [patterns for part, patterns in EXPECTED.items() if part in script]
            print(f"{host}$ {script}\n{shells[host].run(script, patterns)}", flush=True)
            if "/dev/urandom" in script:
                shutil.copy(shells["A"].home / "gossip.key", shells["B"].home)
            if "kvferry room " in script:
                _check_request(lab, shells[host], re.findall(r"<(http://.*?)>", page)[0])
    return f"{1 + len(blocks)} blocks; the commands, the page and Prometheus show the request"


def one_host(lab: Lab) -> str:
    """Runs the vLLM commands of docs/engines.md."""
    lab.stop()
    return quick_start.run(lab, "vllm", lab.model(WIDE_HEADS), user_environment(lab), {"vllm serve": ON_A_CPU})


def user_environment(lab: Lab) -> dict[str, str]:
    model, site = lab.model(WIDE_HEADS), lab.site
    environment = cpu_environment([site, named_vllm(lab.scratch())], lab.folder)
    environment |= {"MODEL": str(model), "no_proxy": "*", "VLLM_CPU_OMP_THREADS_BIND": "nobind"}
    environment |= {"PATH": f"{site}/bin:{Path(sys.executable).parent}:{environment['PATH']}", "OMP_NUM_THREADS": "1"}
    return environment


def named_vllm(folder: Path) -> Path:
    """Registers the package vllm-cpu under the name vllm, which `vllm serve` looks up. Returns the folder, for PYTHONPATH."""
    version = importlib.metadata.version("vllm-cpu") + "+cpu"
    (info := folder / f"vllm-{version}.dist-info").mkdir()
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: vllm\nVersion: {version}\n")
    return folder


def _check_request(lab: Lab, host: Host, url: str) -> None:
    """Checks that the answer is the model's, and that the node's web page shows its room."""
    answer = json.loads((host.home / "answer.json").read_text())
    quick_start.check_answer(lab, lab.model(WIDE_HEADS), answer)
    room = json.loads(host.run("kvferry rooms --ended -o json", []))["rooms"][0]["room"]
    host.run(f"{BROWSER} {url}", [room, re.escape(answer["id"])])
