"""Runs the blocks of docs/getting-started.md as a new user would, and checks what they print."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from . import quick_start
from .hosts import ADDRESSES, Host, hosts
from .lab import ROOT, Workplace
from .processes import Process
from .report import Skip

# For each shell block not marked "keeps running": a part of its command, and the patterns that its output must match.
EXPECTED = {
    "/dev/urandom": [],
    "kvferry preflight": [r"\bready\b.*tcp"],
    "/v1/completions": ['"choices"'],
    "kvferry room ": ["complete", "granted by decode", "all data arrived"],
    "/api/v1/query": [rf'"role":"{role}"\}},"value":\[[\d.]+,"[1-9]\d*"\]' for role in ("prefill", "decode")],
}
BROWSER = (
    "chromium --headless --no-sandbox --disable-gpu --no-first-run --disable-background-networking --disable-component-update "
    "--user-data-dir=browser --virtual-time-budget=3000 --dump-dom"
)


def walk(lab: Workplace, engine: str, model: Path, environment: Mapping[str, str], cpu_flags: Mapping[str, str]) -> str:
    """Follows the guide from a clone to a first request. The commands, the node's web page and Prometheus must all show that request.

    engine is the name in the heading of its section. cpu_flags is as in `quick_start.run`.
    """
    if missing := [program for program in ("curl", "chromium", "prometheus") if not shutil.which(program)]:
        raise Skip(f"not installed: {', '.join(missing)}")
    page = (ROOT / "docs" / "getting-started.md").read_text()
    page = page[page.index("\n## Two hosts\n") :]  # `make serve` has a test of its own
    page, others = re.subn(rf"(?s)### With (?!{engine}\n).*?(?=\n### )", "", page)
    assert others == 1, f"got {others} sections for other engines than {engine}, want 1"
    (_, _, install), *blocks = re.findall(r"```sh\n# on (A|B|each host)(, keeps running)?\n(.*?)\n```", page, re.DOTALL)
    assert 1 + len(blocks) == page.count("```sh"), "a block does not say where it runs"
    assert install == "pip install .", "the page's first block must be `pip install .`, because scripts/engines tests that installation"
    environment = {**environment, "MODEL": str(model), "no_proxy": "*"}
    environment["PATH"] = f"{lab.site}/bin:{Path(sys.executable).parent}:{environment['PATH']}"
    running: list[Process] = []
    with hosts(ADDRESSES) as prefixes, contextlib.ExitStack() as stack:
        for name, prefix in prefixes.items():  # an engine finds its address by the default route
            subprocess.run([*prefix, "ip", "route", "add", "default", "dev", "eth0", "src", ADDRESSES[name]], check=True)
        shells = {name: Host(prefix, lab.scratch(), environment, running) for name, prefix in prefixes.items()}
        for host, keeps_running, script in blocks:
            if keeps_running:
                stack.callback(shells[host].start(script + "".join(flags for part, flags in cpu_flags.items() if part in script)).stop)
                continue
            [patterns] = [patterns for part, patterns in EXPECTED.items() if part in script]
            print(f"{host}$ {script}\n{shells[host].run(script, patterns)}", flush=True)
            if "/dev/urandom" in script:
                shutil.copy(shells["A"].home / "gossip.key", shells["B"].home)
            if "kvferry room " in script:
                _check_request(lab, model, shells[host], re.findall(r"<(http://.*?)>", page)[0])
    return f"{1 + len(blocks)} blocks; the commands, the page and Prometheus show the request"


def _check_request(lab: Workplace, model: Path, host: Host, url: str) -> None:
    """Checks that the answer is the model's, and that the node's web page shows its room."""
    answer = json.loads((host.home / "answer.json").read_text())
    quick_start.check_answer(lab, model, answer)
    room = json.loads(host.run("kvferry rooms --ended -o json", []))["rooms"][0]["room"]
    host.run(f"kvferry room {room}", [r"checksums  equal\n"])
    host.run(f"{BROWSER} {url}", [room, re.escape(answer["id"])])
