"""Runs the list of `routed` behind each real router that serves SGLang."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from http import HTTPStatus
from unittest import mock

import torch
from PIL import Image

from .. import gateways, pods, routed_models, variants
from ..models import ANSWER_TOKENS
from ..requests import ANSWER_S
from ..routed import IMAGES, TEXT, Refused, Result, Router, Run, Served
from ..routed_models import Model
from . import VERSIONS, media, router
from .lab import Lab
from .servers import Deployment, Pair, Role, launch
from .trust import TRUSTING

_FLAGS = "--served-model-name", "m", "--context-length", "1024"
# The servicer in Rust needs another release of SMG. The planned warm-up only takes time.
_SERVICER = {"SMG_SGLANG_SERVICER_IMPL": "python", "SMG_SGLANG_SERVICER_WARMUP": "0"}
_ONE_ROOM = "the router gives all samples one room, which SGLang refuses"

# By router, the results that differ from the list's.
_BY_HTTP: dict[str, Result] = {"samples": Refused(HTTPStatus.BAD_REQUEST, _ONE_ROOM)}
_BY_GRPC: dict[str, Result] = {"samples": Served(3, "SMG gives each sample a room")}
_BY_DYNAMO: dict[str, Result] = {"samples": Refused(HTTPStatus.BAD_REQUEST, "Dynamo refuses them for SGLang's prefill and decode")}


class _WithoutMRope(Model):
    """A Qwen that gives the tokens of an image the positions of text, as an SGLang server does that gets the image from SMG.

    SGLang looks for the image only after it has replaced those tokens with the image's hash.
    """

    def complete(self, prompt: str, images: Sequence[Image.Image] = ()) -> str:
        if not images:
            return super().complete(prompt)
        inputs = self._with_images(prompt, images)
        tokens, pixels = inputs["input_ids"], {name: inputs[name] for name in ("pixel_values", "image_grid_thw")}
        for _ in range(ANSWER_TOKENS):
            with torch.no_grad():
                logits = self._model(tokens, position_ids=torch.arange(tokens.shape[1]).expand(3, 1, -1), use_cache=False, **pixels).logits
            tokens = torch.cat([tokens, logits[:, -1:].argmax(-1)], dim=1)
        return str(self._tokenizer.decode(tokens[0, -ANSWER_TOKENS:], skip_special_tokens=True))


def by_http(lab: Lab) -> str:
    """SGLang's router, llm-d's sidecar and SMG by HTTP share one pair of servers."""
    model, role, run = _model(lab), replace(lab.usual().prefill, options=_FLAGS), Run()
    servers = lab.pair(Deployment(model.folder, role, role))
    log = servers.decode.process.log.read_text
    with router.running(lab, servers) as own:
        run.send(Router("SGLang's router", own.url, model, log, _BY_HTTP))
    bootstrap = {"SGLANG_BOOTSTRAP_PORT": str(servers.prefill.bootstrap_port)}
    with mock.patch.dict(os.environ, bootstrap), gateways.sidecar(lab, "sglang", servers.decode.port) as url:
        sidecar = Router("llm-d", url, model, log, headers=gateways.prefiller(servers.prefill.port))
        run.send(sidecar, [request for request in TEXT if request.name not in _BY_HTTP])
        # If prefill's refusal comes first, the sidecar cancels its request to decode. It then answers 502, or closes the connection.
        for refused in (sidecar.ask(request) for request in TEXT if request.name in _BY_HTTP):
            assert refused.status != HTTPStatus.OK and refused.seconds < ANSWER_S, f"llm-d: got {refused}, want a refusal"
    with _smg(lab, servers, "http", model) as url:
        run.send(Router("SMG by HTTP", url, model, log, _BY_HTTP))
    return run.finish()


def by_grpc(lab: Lab) -> str:
    """SMG tokenizes the requests, and its servicer takes the place of SGLang's HTTP server."""
    model, run = _model(lab), Run()
    with _behind_grpc(lab, model, {}) as smg:
        run.send(smg)
    return run.finish()


def images_by_grpc(lab: Lab) -> str:
    """By gRPC, SMG gives decode no image. With KVFERRY_TRUST_ROUTER=1, the answers are those that prefill would give alone."""
    qwen, run = routed_models.qwen3(lab.scratch()), Run()
    model = _WithoutMRope(qwen.folder, routed_models.QWEN_IMAGE, qwen.image_size, qwen.name)
    with _behind_grpc(lab, model, TRUSTING, *media.ROLE.options) as smg:
        run.send(smg, [*TEXT, *IMAGES])
    return run.finish()


def dynamo(lab: Lab) -> str:
    """Dynamo's frontend and workers, with the release of SGLang that Dynamo pins."""
    run = Run()
    with _under_dynamo(lab) as router:
        run.send(router)
    return run.finish()


def dynamo_with_another_model(lab: Lab) -> str:
    """Under Dynamo too, no cache moves to a decode server with an override."""
    with _under_dynamo(lab, "--json-model-override-args", json.dumps(variants.UNLIKE)) as router:
        return variants.refused_behind(router)


@contextlib.contextmanager
def _under_dynamo(lab: Lab, *at_decode: str) -> Iterator[Router]:
    model, role = _model(lab), Role(page_tokens=1, options=_FLAGS, module="kvferry.dynamo.sglang")
    variables = pods.with_dynamo(lab.patched(lab.environment()), lab, VERSIONS["0.5.21"]) | gateways.DYNAMO_ON_LOOPBACK
    with (
        _launched(lab, model, role, variables, *at_decode) as servers,
        gateways.dynamo(lab, variables, [servers.prefill.process, servers.decode.process]) as url,
    ):
        yield Router("Dynamo", url, model, servers.decode.process.log.read_text, _BY_DYNAMO, nested={"cache_salt": "nvext"}, echoes=False)


def _model(lab: Lab) -> Model:
    return routed_models.for_text("llama", lab.scratch() / "m")


def _smg(lab: Lab, servers: Pair, scheme: str, model: Model) -> contextlib.AbstractContextManager[str]:
    prefill, decode = (f"{scheme}://127.0.0.1:{server.port}" for server in (servers.prefill, servers.decode))
    flags = "--prefill", prefill, str(servers.prefill.bootstrap_port), "--decode", decode, "--model-path", str(model.folder)
    return gateways.smg(lab, *flags)


@contextlib.contextmanager
def _behind_grpc(lab: Lab, model: Model, settings: Mapping[str, str], *flags: str) -> Iterator[Router]:
    """Runs SMG in front of servers that have its servicer. SMG gives up a silent prefill after 3 s, so they must compile nothing."""
    role = replace(lab.usual().prefill, options=(*_FLAGS, *flags), module="smg_grpc_servicer.sglang")
    serving = gateways.with_packages(lab.patched(lab.environment()), gateways.SERVICER) | _SERVICER | dict(settings)
    with _launched(lab, model, role, serving) as servers:
        for server in (servers.prefill, servers.decode):
            gateways.wait(lambda log=server.process.log: "The server is fired up" in log.read_text(), server.process)
        with _smg(lab, servers, "grpc", model) as url:
            yield Router("SMG by gRPC", url, model, servers.decode.process.log.read_text, _BY_GRPC)


@contextlib.contextmanager
def _launched(lab: Lab, model: Model, role: Role, variables: Mapping[str, str], *at_decode: str) -> Iterator[Pair]:
    """Runs a pair that does not serve HTTP, and so may not be ready yet."""
    lab.stop()
    decode = replace(role, options=(*role.options, *at_decode))
    deployment, logs = Deployment(model.folder, role, decode, environment={"SGLANG_HOST_IP": "127.0.0.1"}), lab.scratch()
    with contextlib.ExitStack() as stack:
        started = {}
        for name in deployment.servers():
            started[name] = launch(deployment, name, variables, logs)
            stack.callback(started[name].process.stop)
        yield Pair(started["prefill"], started["decode"], deployment)
