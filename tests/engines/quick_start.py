"""Runs the documented commands that start two servers and a router on one host."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from transformers import AutoTokenizer

from .hosts import ADDRESSES, Host, hosts
from .lab import ROOT, Workplace
from .models import ANSWER_TOKENS
from .report import Skip

PROMPT = "The capital of France is"


def run(lab: Workplace, engine: str, model: Path, environment: Mapping[str, str], cpu_flags: Mapping[str, str]) -> str:
    """Runs the commands of an engine's page in a network namespace, and sends one request to the router.

    cpu_flags holds the flags that servers need without a GPU. A command that contains a key gets that key's flags.
    """
    if not shutil.which("curl"):
        raise Skip("not installed: curl")
    page = f"docs/{engine}.md"
    blocks = re.findall(rf"```sh\npip install \. {engine}-router\n(.*?)\n```", (ROOT / page).read_text(), re.DOTALL)
    assert len(blocks) == 1, f"{page}: got {len(blocks)} blocks that install {engine}-router, want 1"
    environment = {**environment, "PATH": f"{Path(sys.executable).parent}:{environment['PATH']}", "no_proxy": "*"}
    body = json.dumps({"model": str(model), "prompt": PROMPT, "max_tokens": ANSWER_TOKENS, "temperature": 0})
    with hosts(ADDRESSES) as prefixes, contextlib.ExitStack() as stack:
        host = Host(prefixes["A"], lab.scratch(), environment | {"KVFERRY_LOG_ROOMS": "true"}, [])
        for command in blocks[0].replace("MODEL", str(model)).split(" &\n"):
            stack.callback(host.start(command + "".join(flags for part, flags in cpu_flags.items() if part in command)).stop)
        answer = host.run(f"curl -sS 127.0.0.1:8000/v1/completions -H 'Content-Type: application/json' -d '{body}'", ['"choices"'])
        check_answer(lab, model, json.loads(answer))
        # The answer alone proves no transfer, because decode might have computed the cache itself.
        host.run("cat *.log", [r'room complete.*"role": ?"decode"'])
    return f"the commands of {page} transfer a cache, and the answer is right"


def check_answer(lab: Workplace, model: Path, answer: Mapping[str, Any]) -> None:
    """Raises unless the answer is the model's completion of PROMPT."""
    tokenizer = AutoTokenizer.from_pretrained(model)
    want = tokenizer.decode(lab.oracle(model).answer(tokenizer.encode(PROMPT)))
    assert answer["choices"][0]["text"] == want, f"got {answer}, want the text {want!r}"
