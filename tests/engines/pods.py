"""Runs servers as a cluster does: in two pods that share only a network and a gossip key. Also provides Dynamo and llm-d's sidecar."""

from __future__ import annotations

import base64
import contextlib
import functools
import json
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from transformers import AutoTokenizer

from serve import environment

from .hosts import ADDRESSES, Host, hosts
from .lab import ROOT, Workplace
from .models import ANSWER_TOKENS
from .processes import Process
from .report import Skip

IP = {"prefill": ADDRESSES["A"], "decode": ADDRESSES["B"]}
DYNAMO = ("ai-dynamo==1.6.1", "ai-dynamo-runtime==1.6.1", "redis==8.2.1", "async-timeout==5.0.1")  # redis needs it before Python 3.11.3
SIDECAR = "github.com/llm-d/llm-d-router/cmd/pd-sidecar@v1.0.0"
SIDECAR_GO = "go1.27.3"
# They differ from their first token on, so that no prefix cache has them. The last is prefilled in several chunks.
PROMPTS = ("The capital of France is", "One, two, three. " * 10, "A cache moves from one pod to another. " * 30)


@dataclass(frozen=True)
class Pods:
    """A prefill pod and a decode pod. Routers and clients run in decode's."""

    lab: Workplace
    model: Path
    key: Path
    hosts: Mapping[str, Host]

    def start(self, side: str, command: str, **variables: object) -> None:
        """Starts a program in a pod."""
        self.hosts[side].start(f"{shlex.join(['env', *(f'{name}={value}' for name, value in variables.items())])} {command}")

    def start_beside(self, command: str, **variables: object) -> None:
        """Starts the second host of prefill. It has the network of decode's pod, but its own name and folders."""
        named = f"unshare --uts sh -c 'hostname prefill-1 && exec \"$@\"' sh {command}"
        self.start("decode", named, TMPDIR=self.lab.scratch(), KVFERRY_LOG_ROOMS="false", **variables)

    def wait(self, side: str, url: str, pattern: str = "") -> None:
        """Waits until a pod gets a successful answer that matches the pattern."""
        self.hosts[side].run(f"curl -fsS --max-time 30 {url}", [pattern])

    def check_served(self, port: int, header: str = "") -> str:
        """Sends each prompt once. Raises unless each answer is right, and each cache has arrived, also the first."""
        tokenizer = AutoTokenizer.from_pretrained(self.model)
        for prompt in PROMPTS:
            body = json.dumps({"model": "m", "prompt": prompt, "max_tokens": ANSWER_TOKENS, "temperature": 0})
            ask = ["curl", "-sS", "--max-time", "120", f"127.0.0.1:{port}/v1/completions", "--json", body, "-H", header]
            answer = self.hosts["decode"].run(f"{shlex.join(ask)} 2>&1 || true", [])
            want = tokenizer.decode(self.lab.oracle(self.model).answer(tokenizer.encode(prompt)))
            assert '"choices"' in answer and json.loads(answer)["choices"][0]["text"] == want, f"got {answer}, want the text {want!r}"
        # A right answer proves no transfer, because decode might have computed the cache itself.
        complete = r'room complete.*"role": ?"decode"'
        log = self.hosts["decode"].run("cat *.log", [r"(?s:.*?)".join([complete] * len(PROMPTS))])
        arrived = len(re.findall(complete, log))
        assert arrived == len(PROMPTS), f"got {arrived} caches at decode, want {len(PROMPTS)}"
        return f"{arrived} of {len(PROMPTS)} caches arrive, and the answers are right"


@contextlib.contextmanager
def pods(lab: Workplace, model: Path, variables: Mapping[str, str]) -> Iterator[Pods]:
    """Creates the pods, each with a host name and a temporary folder of its own. The names `prefill` and `decode` resolve to them."""
    if not shutil.which("curl"):
        raise Skip("not installed: curl")
    key = lab.scratch() / "gossip.key"
    key.write_bytes(base64.b64encode(os.urandom(32)))
    key.chmod(0o440)
    names = lab.scratch() / "hosts"
    names.write_text("127.0.0.1 localhost\n" + "".join(f"{address} {side}-0 {side}\n" for side, address in IP.items()))
    path = f"{lab.program_path.parent}:{Path(sys.executable).parent}:{variables['PATH']}"
    common = {**variables, "PATH": path, "no_proxy": "*", "HF_HUB_OFFLINE": "1", "KVFERRY_GOSSIP_KEY_FILE": str(key)}
    running: list[Process] = []
    with hosts(IP) as prefixes, tempfile.TemporaryDirectory() as short:
        for side in IP:  # a node's socket lies in the pod's folder, and its path may have 107 bytes
            Path(short, side).symlink_to(lab.scratch())
        for side, prefix in prefixes.items():  # engines find their address by the default route
            subprocess.run([*prefix, "ip", "route", "add", "default", "dev", "eth0", "src", IP[side]], check=True)
        enter = f'mount --bind {names} /etc/hosts && hostname "$0" && exec "$@"'
        named = {side: [*prefixes[side], "unshare", "--uts", "--mount", "sh", "-c", enter, f"{side}-0"] for side in IP}
        try:
            yield Pods(lab, model, key, {side: Host(named[side], Path(short, side), common, running) for side in IP})
        except AssertionError:
            print("\n".join(f"--- {process.log}\n{process.tail()}" for process in running))
            raise
        finally:
            for process in running:
                process.stop()


def from_wheel(lab: Workplace, variables: Mapping[str, str]) -> dict[str, str]:
    """Returns variables with which servers import the package from the wheel that users get."""
    return {**variables, "PYTHONPATH": variables["PYTHONPATH"].replace(str(lab.site), str(_installed_wheel(lab)))}


@functools.cache
def _installed_wheel(lab: Workplace) -> Path:
    site, machine = lab.scratch(), platform.machine()
    subprocess.run([ROOT / "scripts" / "wheels", machine], check=True, capture_output=True)
    [wheel] = (ROOT / "dist").glob(f"*manylinux*_{machine}.whl")
    subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--no-index", "--target", site, wheel], check=True)
    return site


def serve_with_router(cluster: Pods, router: str) -> str:
    """Checks that servers on port 8100 meet only when a router on port 8000 sends them a request."""
    for address in IP.values():
        cluster.wait("decode", f"{address}:8100/health")
    assert "work together" not in cluster.hosts["decode"].run("cat *.log", []), "the servers have met before the first request"
    cluster.start("decode", router)
    cluster.wait("decode", "127.0.0.1:8000/readiness")
    return cluster.check_served(8000)


def documented(title: str) -> list[str]:
    """Returns the lines that docs/kubernetes.md adds to a guide or recipe, which its diff names by title."""
    diffs = re.findall(r"```diff\n(.*?)```", (ROOT / "docs" / "kubernetes.md").read_text(), re.DOTALL)
    (diff,) = (part for whole in diffs for part in re.split(r"(?m)^(?=--- )", whole) if title in part.partition("\n")[0])
    return [line[1:].strip() for line in diff.splitlines() if line.startswith("+")]


def with_dynamo(variables: Mapping[str, str], lab: Workplace, engine: tuple[str, ...]) -> dict[str, str]:
    """Returns variables with Dynamo and the release of the engine that it pins. Its processes find each other through files."""
    path = [*map(str, environment.overlay((*DYNAMO, *engine))), variables["PYTHONPATH"]]
    planes = {"DYN_DISCOVERY_BACKEND": "file", "DYN_FILE_KV": str(lab.scratch()), "DYN_REQUEST_PLANE": "tcp", "DYN_EVENT_PLANE": "zmq"}
    return {**variables, **planes, "PYTHONPATH": ":".join(path)}


def serve_with_dynamo(cluster: Pods, workers: Mapping[str, str]) -> str:
    """Runs Dynamo's frontend and a worker in each pod, and checks that they serve."""
    for side, command in (*workers.items(), ("decode", "python -m dynamo.frontend --http-port 8000")):
        cluster.start(side, command)
    cluster.wait("decode", "127.0.0.1:8000/v1/models", '"id":"m"')
    cluster.hosts["decode"].run("cat *.log", ["Prefill router target activated"])
    return cluster.check_served(8000)


def sidecar() -> Path:
    """Returns llm-d's routing sidecar. The first call builds it, which takes minutes."""
    folder = environment.cache_folder() / SIDECAR.rpartition("/")[2]
    if not (folder / "pd-sidecar").exists():
        print(f"building {SIDECAR}", flush=True)
        subprocess.run(["go", "install", SIDECAR], env=os.environ | {"GOBIN": str(folder), "GOTOOLCHAIN": SIDECAR_GO}, check=True)
    return folder / "pd-sidecar"


def serve_with_llm_d(cluster: Pods, connector: str) -> str:
    """Puts the sidecar in front of decode's port 8200, and names prefill's port 8000 as llm-d's endpoint picker does."""
    cluster.start("decode", f"{sidecar()} --port=8000 --kv-connector={connector} --secure-serving=false")
    for address in (f"{IP['prefill']}:8000", "127.0.0.1:8200", "127.0.0.1:8000"):  # the sidecar is healthy before its server
        cluster.wait("decode", f"{address}/health")
    return cluster.check_served(8000, f"x-llm-d-prefiller-host-port: {IP['prefill']}:8000")
