"""Runs the list of `routed` behind each real router that serves SGLang."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping
from dataclasses import replace
from http import HTTPStatus
from unittest import mock

from .. import gateways, pods, routed_models
from ..routed import IMAGES, TEXT, Refused, Result, Router, Run, Served
from ..routed_models import Model
from . import VERSIONS, media, router
from .lab import Lab
from .servers import Deployment, Pair, Role, launch
from .trust import TRUSTING

_FLAGS = "--served-model-name", "m", "--context-length", "1024"
# In pixels. Such an image is one token high, and so shifts no position.
_FLAT = 768, 32
# The servicer in Rust needs another release of SMG. The planned warm-up only takes time.
_SERVICER = {"SMG_SGLANG_SERVICER_IMPL": "python", "SMG_SGLANG_SERVICER_WARMUP": "0"}
_ONE_ROOM = "the router gives all samples one room, which SGLang refuses"

# By router, the results that differ from the list's.
_BY_HTTP: dict[str, Result] = {"samples": Refused(HTTPStatus.BAD_REQUEST, _ONE_ROOM)}
_BY_GRPC: dict[str, Result] = {"samples": Served(3, "SMG gives each sample a room")}
_BY_DYNAMO: dict[str, Result] = {}


def by_http(lab: Lab) -> str:
    """SGLang's router, llm-d's sidecar and SMG by HTTP share one pair of servers."""
    model, role, run = _model(lab), replace(lab.usual().prefill, options=_FLAGS), Run()
    servers = lab.pair(Deployment(model.folder, role, role))
    log = servers.decode.process.log.read_text
    with router.running(lab, servers) as own:
        run.send(Router("SGLang's router", own.url, model, log, _BY_HTTP))
    bootstrap = {"SGLANG_BOOTSTRAP_PORT": str(servers.prefill.bootstrap_port)}
    with mock.patch.dict(os.environ, bootstrap), gateways.sidecar(lab, "sglang", servers.decode.port) as url:
        run.send(Router("llm-d", url, model, log, _BY_HTTP, gateways.prefiller(servers.prefill.port)))
    with _smg(lab, servers, "http", model) as url:
        run.send(Router("SMG by HTTP", url, model, log, _BY_HTTP))
    return run.finish()


def by_grpc(lab: Lab) -> str:
    """SMG tokenizes the requests, and its servicer takes the place of SGLang's HTTP server."""
    model, run = _model(lab), Run()
    with _behind_grpc(lab, model, lab.environment()) as smg:
        run.send(smg)
    return run.finish()


def images_by_grpc(lab: Lab) -> str:
    """By gRPC, SMG gives decode no image. With KVFERRY_TRUST_ROUTER=1, an image is served unless it shifts positions."""
    model, run = routed_models.qwen3(lab.scratch()), Run()
    flat = Model(model.folder, routed_models.QWEN_IMAGE, _FLAT)
    shifted = Refused(HTTPStatus.INTERNAL_SERVER_ERROR, "decode cannot know by how much the image shifts positions")
    with _behind_grpc(lab, model, lab.patched(lab.environment()) | TRUSTING, *media.ROLE.options) as smg:
        run.send(replace(smg, model=flat), [*TEXT, *IMAGES])
        run.send(smg, [replace(request, result=shifted) for request in IMAGES])
    return run.finish()


def dynamo(lab: Lab) -> str:
    """Dynamo's frontend and workers, with the release of SGLang that Dynamo pins."""
    model, run = _model(lab), Run()
    role = Role(page_tokens=1, options=_FLAGS, module="kvferry.dynamo.sglang")
    variables = pods.with_dynamo(lab.patched(lab.environment()), lab, VERSIONS["0.5.21"]) | gateways.DYNAMO_ON_LOOPBACK
    with (
        _launched(lab, model, role, variables) as servers,
        gateways.dynamo(lab, variables, [servers.prefill.process, servers.decode.process]) as url,
    ):
        run.send(Router("Dynamo", url, model, servers.decode.process.log.read_text, _BY_DYNAMO, nested={"cache_salt": "nvext"}))
    return run.finish()


def _model(lab: Lab) -> Model:
    return routed_models.for_text("llama", lab.scratch() / "m")


def _smg(lab: Lab, servers: Pair, scheme: str, model: Model) -> contextlib.AbstractContextManager[str]:
    prefill, decode = (f"{scheme}://127.0.0.1:{server.port}" for server in (servers.prefill, servers.decode))
    flags = "--prefill", prefill, str(servers.prefill.bootstrap_port), "--decode", decode, "--model-path", str(model.folder)
    return gateways.smg(lab, *flags)


@contextlib.contextmanager
def _behind_grpc(lab: Lab, model: Model, variables: Mapping[str, str], *flags: str) -> Iterator[Router]:
    """Runs SMG in front of servers that have its servicer."""
    role = replace(lab.usual().prefill, options=(*_FLAGS, *flags), module="smg_grpc_servicer.sglang")
    serving = gateways.with_packages(variables, gateways.SERVICER) | _SERVICER
    with _launched(lab, model, role, serving) as servers:
        for server in (servers.prefill, servers.decode):
            gateways.wait(lambda log=server.process.log: "The server is fired up" in log.read_text(), server.process)
        with _smg(lab, servers, "grpc", model) as url:
            yield Router("SMG by gRPC", url, model, servers.decode.process.log.read_text, _BY_GRPC)


@contextlib.contextmanager
def _launched(lab: Lab, model: Model, role: Role, variables: Mapping[str, str]) -> Iterator[Pair]:
    """Runs a pair that does not serve HTTP, and so may not be ready yet."""
    lab.stop()
    deployment, logs = Deployment(model.folder, role, role, environment={"SGLANG_HOST_IP": "127.0.0.1"}), lab.scratch()
    with contextlib.ExitStack() as stack:
        started = {}
        for name in deployment.servers():
            started[name] = launch(deployment, name, variables, logs)
            stack.callback(started[name].process.stop)
        yield Pair(started["prefill"], started["decode"], deployment)
