"""Tests vLLM as the Kubernetes example starts it, and with the changes that docs/kubernetes.md makes to Dynamo's and llm-d's examples."""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import Any

import yaml

from .. import pods, summaries
from ..lab import ROOT
from ..models import WIDE_HEADS
from ..pods import IP, Pods
from . import OF_DYNAMO
from .getting_started import named_vllm
from .lab import Lab
from .servers import LONGEST, ON_CPU, ROLES, STAGES_ON_CPU

EXAMPLE = ROOT / "examples" / "deploy" / "kubernetes"


def _variables(lab: Lab) -> dict[str, str]:
    variables = lab.environment() | {"VLLM_CPU_OMP_THREADS_BIND": "nobind", "OMP_NUM_THREADS": "1"}
    del variables["VLLM_HOST_IP"]
    return variables | {"PYTHONPATH": f"{variables['PYTHONPATH']}:{named_vllm(lab.scratch())}"}


def _flags(title: str, side: str) -> str:
    """Returns the flags of a server whose connector is configured as in a documented diff."""
    (connector,) = re.findall("'{.*}'", "\n".join(pods.documented(title)))
    return f"--served-model-name m {shlex.join(ON_CPU)} --kv-transfer-config {connector.replace('kv_producer', ROLES[side])}"


def dynamo(lab: Lab) -> str:
    """Dynamo's frontend and workers serve."""
    lab.stop()
    model = lab.model(WIDE_HEADS)
    workers = {
        side: f"python -m dynamo.vllm --model {model} --disaggregation-mode {side}"
        f" --endpoint-types completions {_flags('vllm/disagg/deploy.yaml', side)}"
        for side in IP
    }
    with pods.pods(lab, model, pods.with_dynamo(_variables(lab), lab, OF_DYNAMO)) as cluster:
        return pods.serve_with_dynamo(cluster, workers)


def llm_d(lab: Lab) -> str:
    """llm-d's sidecar asks prefill, and then decode."""
    lab.stop()
    model = lab.model(WIDE_HEADS)
    with pods.pods(lab, model, _variables(lab)) as cluster:
        for side, port in (("prefill", 8000), ("decode", 8200)):
            cluster.start(side, f"vllm serve {model} --port={port} {_flags('gpu/vllm/base', side)}", VLLM_NIXL_SIDE_CHANNEL_HOST=IP[side])
        return pods.serve_with_llm_d(cluster, "nixlv2")


def first_contact(lab: Lab, spread: bool = False) -> str:
    """Servers that have the wheel and a key meet through vllm-router. spread: prefill has a second host, and no engine_id."""
    lab.stop()
    model = lab.model(WIDE_HEADS)
    serve = {side: f"vllm serve {model} {_flags('gpu/vllm/base', side)}" for side in IP}
    serve["prefill"] += f" --pipeline-parallel-size 2 --nnodes 2 --master-addr {IP['prefill']} {shlex.join(STAGES_ON_CPU)}" * spread
    with pods.pods(
        lab, model, pods.from_wheel(lab, _variables(lab) | {"GLOO_SOCKET_IFNAME": "eth0", "TORCHDYNAMO_DISABLE": "1"})
    ) as cluster:
        for side in IP:
            cluster.start(side, f"{serve[side]} --port 8100")
        if spread:
            cluster.start_beside(f"{serve['prefill']} --node-rank 1 --headless")
        servers = f"--prefill http://{IP['prefill']}:8100 --decode http://{IP['decode']}:8100"
        return pods.serve_with_router(cluster, f"vllm-router --port 8000 --vllm-pd-disaggregation --kv-connector nixl {servers}")


def times(lab: Lab) -> str:
    """A room's summary says what its request has waited for. The router's IDs begin with the long names of both servers."""
    lab.stop()
    model = lab.model(WIDE_HEADS)
    names = {side: f"qwen3-32b-{side}.llm-serving.svc.cluster.local" for side in IP}
    with pods.pods(lab, model, _variables(lab)) as cluster:
        for side in IP:
            cluster.hosts[side].run(f"echo {IP[side]} {names[side]} >>/etc/hosts", [])
            small = f"--max-num-seqs {1 if side == 'prefill' else 8} --kv-cache-memory-bytes {3 << 20}"  # for 1,536 tokens
            cluster.start(side, f"vllm serve {model} --port=8100 {_flags('gpu/vllm/base', side)} {small}")
        servers = " ".join(f"--{side} http://{name}:8100" for side, name in names.items())
        pods.serve_with_router(cluster, f"vllm-router --port 8000 --vllm-pd-disaggregation --kv-connector nixl {servers}")
        full = summaries.full_decode(cluster, 12, 500, 150)  # the caches that wait for it fill prefill too
        return "\n".join([full, summaries.full_prefill(cluster, LONGEST - 20), summaries.links(cluster, LONGEST - 20)])


def kubernetes(lab: Lab) -> str:
    """The example's containers serve with their own commands and variables, pass their probes, and can be scraped.

    Their hooks leave the nodes in service, because the servers may still have a queue.
    """
    lab.stop()
    objects = {(one["kind"], one["metadata"]["name"]): one for file in EXAMPLE.iterdir() for one in yaml.safe_load_all(file.read_text())}
    with pods.pods(lab, lab.model(WIDE_HEADS), _variables(lab)) as cluster:
        kubelet = Kubelet(cluster, objects)
        for name in ("prefill", "decode", "router"):
            kubelet.start(name)
        for name in ("prefill", "decode", "router"):
            kubelet.probe(name)
        summary = cluster.check_served(kubelet.target("router"))
        for side, other in (("prefill", "decode"), ("decode", "prefill")):
            for scraped, metric in ((kubelet.template(side), "kvferry_"), (objects["Service", side], "vllm:kvferry_")):
                cluster.wait(other, f"{IP[side]}:{scraped['metadata']['annotations']['prometheus.io/port']}/metrics", f"(?m)^{metric}")
        for side in IP:
            cluster.hosts[side].run(shlex.join(kubelet.container(side)["lifecycle"]["preStop"]["exec"]["command"]), [])
            kubelet.probe(side)
    return summary


class Kubelet:
    """Runs the example's containers in the test's pods. It replaces only the model and the paths of volumes."""

    def __init__(self, cluster: Pods, objects: dict[tuple[str, str], Any]) -> None:
        self._cluster, self._objects = cluster, objects

    def template(self, name: str) -> Any:
        """Returns the pod template of a Deployment."""
        return self._objects["Deployment", name]["spec"]["template"]

    def container(self, name: str) -> Any:
        """Returns the only container of a Deployment."""
        (container,) = self.template(name)["spec"]["containers"]
        return container

    def target(self, name: str, port: int | None = None) -> int:
        """Returns the container's port to which a Service forwards its only port. Raises unless it selects the Deployment of its name."""
        service = self._objects["Service", name]["spec"]
        assert service["selector"].items() <= self.template(name)["metadata"]["labels"].items(), f"the Service {name} selects no pod"
        (forwarded,) = service["ports"]
        assert port in (None, forwarded["port"]), f"the Service {name} has no port {port}"
        return self._port(name, forwarded["targetPort"])

    def start(self, name: str) -> None:
        """Starts the container of a Deployment."""
        container, side = self.container(name), _pod_of(name)
        command = shlex.join([*container["command"], *container["args"]])
        if name == "router":
            for service, port in re.findall(r"http://(\w+):(\d+)", command):
                assert self.target(service, int(port)) == int(port), f"no proxy runs here to change the port of {service}"
            self._cluster.start(side, command)
            return
        (source,) = container["envFrom"]
        variables = dict(self._objects["ConfigMap", source["configMapRef"]["name"]]["data"])
        fields = {"metadata.name": f"{name}-0", "status.podIP": IP[side]}
        variables |= {one["name"]: fields[one["valueFrom"]["fieldRef"]["fieldPath"]] for one in container["env"]}
        mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
        for variable, volume, folder in (
            ("KVFERRY_GOSSIP_KEY_FILE", "key", self._cluster.key.parent),
            ("HOME", "home", self._cluster.hosts[side].home),
        ):
            assert variables[variable].startswith(mounts[volume]), f"{variable} is outside the volume {volume}"
            variables[variable] = variables[variable].replace(mounts[volume], str(folder))
        command = command.replace(container["args"][0], str(self._cluster.model))
        assert container["securityContext"]["readOnlyRootFilesystem"] and mounts["tmp"] == "/tmp"
        self._cluster.start(
            side, f"{_read_only(self._cluster.hosts[side].home)} {command} --served-model-name m {shlex.join(ON_CPU)}", **variables
        )

    def probe(self, name: str) -> None:
        """Waits until all probes of a container pass."""
        for probe in (value["httpGet"] for key, value in self.container(name).items() if key.endswith("Probe")):
            self._cluster.wait(_pod_of(name), f"{IP[_pod_of(name)]}:{self._port(name, probe['port'])}{probe['path']}")

    def _port(self, name: str, label: str) -> int:
        return next(int(port["containerPort"]) for port in self.container(name)["ports"] if port["name"] == label)


def _read_only(volume: Path) -> str:
    """Returns a prefix with which a command can write only to one folder and to /dev, in the mount namespace of its pod."""
    folder = volume.resolve()
    others = f"findmnt -rno TARGET | grep -Ev '^/(dev|proc|sys)|^{folder}$' | xargs -n1 mount -o remount,bind,ro"
    return shlex.join(["sh", "-ec", f'mount --bind {folder} {folder}; {others}; cd {folder}; test ! -w /var/tmp; exec "$@"', "sh"])


def _pod_of(name: str) -> str:
    return "decode" if name == "router" else name
