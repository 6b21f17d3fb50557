"""Runs the list of routed.py behind real routers: vllm-router, llm-d's sidecar, SMG and Dynamo.

For that list, the servers have the policy `recompute`, as the manual advises.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from http import HTTPStatus

from .. import gateways, pods, routed_models, tiny, variants
from ..processes import free_ports
from ..requests import Answer, get, post
from ..routed import IMAGES, LARGEST, SAMPLES, TEXT, Picture, Refused, Request, Result, Router, Run, Served, with_images
from ..routed_models import Model
from ..servers import start, stop
from . import OF_DYNAMO, llava, routers, tiny_pairs
from .getting_started import named_vllm
from .lab import Lab
from .servers import KVFERRY, ON_CPU, ROLES, Pair, Role, Server, launch
from .traffic import BACK_S, all_moved, together

# Dynamo and SMG know connectors by their names.
AS_NIXL = KVFERRY | {"kv_connector": "NixlConnector"}
# A step must have room for a whole image. Profiling the encoder only takes time.
WITH_IMAGES = "--max-num-batched-tokens", "256", "--limit-mm-per-prompt", '{"image": 2, "video": 0}', "--skip-mm-profiling"
# The default one, in Rust, does not start with the published packages.
PYTHON_SERVICER = {"SMG_VLLM_SERVICER_IMPL": "python"}
NO_WARM_UP = {"SMG_VLLM_SERVICER_WARMUP": "0"}
# vLLM would compile its code for scores, which takes longer than all requests.
NO_COMPILING = {"TORCHDYNAMO_DISABLE": "1"}
WARNING = "NO KV CACHE ARRIVES"

LAST_TOKEN = Served(0, "with windows, decode computes the last token of a prompt itself")
ALL_SCORES = Served(0, "vLLM loads nothing for a request that wants the scores of its prompt")
WITH_SCORES = {"echo with logprobs": ALL_SCORES, "prompt_logprobs": ALL_SCORES}
WITH_WINDOWS = WITH_SCORES | {"one token": LAST_TOKEN}
UNDER_DYNAMO = WITH_SCORES | {"echo": Served(0, "Dynamo asks for the scores of the prompt if a request has `echo`")}
NO_HANDOVER = Served(0, "SMG asks for no transfer if a request has several samples")

# For routers that give decode something else in place of an image.
REPLACED = (
    with_images("blank image", Picture("black")),
    with_images("blank image with mm_processor_kwargs", Picture("black"), fields=LARGEST),
    with_images("uuid for one of two images", Picture(has_uuid=True), Picture()),
    with_images("samples of a long question", Picture(), fields=SAMPLES),
    with_images("samples of a short question", Picture(), tokens=2, fields=SAMPLES),
)
BEHIND_SMG = {request.name: NO_HANDOVER for request in (*TEXT, *REPLACED) if "n" in request.fields}


def with_images_by_http(lab: Lab) -> str:
    """Qwen2.5-VL serves text and images behind each router that speaks HTTP."""
    return _by_http(lab, routed_models.qwen(lab.scratch()), (*TEXT, *IMAGES), WITH_SCORES)


def with_windows_by_http(lab: Lab) -> str:
    """A model with windows serves behind each router that speaks HTTP."""
    return _by_http(lab, routed_models.for_text("windows", lab.scratch()), TEXT, WITH_WINDOWS)


def _by_http(lab: Lab, model: Model, requests: Sequence[Request], exceptions: Mapping[str, Result]) -> str:
    options = *_options(model), "--trust-request-mm-kwargs"
    servers, run = lab.pair(*(Role(model.folder, options=options, environment=NO_COMPILING, core=core) for core in (0, 1))), Run()
    prefill, decode = servers.prefill, servers.decode
    with routers.before([prefill], [decode], lab.environment(), lab.scratch(), "--kv-connector", "nixl") as url:
        run.send(Router("vllm-router", url, model, decode.log, exceptions), requests)
    with gateways.sidecar(lab, "nixlv2", decode.port) as url:
        run.send(Router("llm-d", url, model, decode.log, exceptions, headers=gateways.prefiller(prefill.port)), requests)
    workers = [
        {"url": server.url, "worker_type": side, "kv_connector": "NixlConnector"}
        for side, server in zip(ROLES, (prefill, decode), strict=True)
    ]
    with gateways.smg(lab, workers=workers) as url:
        run.send(Router("SMG by HTTP", url, model, decode.log, {**exceptions, **BEHIND_SMG}), requests)
    return run.finish()


def sidecar_after_restart(lab: Lab) -> str:
    """A restarted prefill delivers caches behind llm-d's mode mooncake, which keeps the first engine ID of each address.

    The servers have the policy `fail`. Like pods, they share a key and no folder.
    """
    lab.stop()
    port, bootstrap = free_ports(2)
    common, model, node = lab.shared_key() | NO_COMPILING, lab.tiny("llama"), f"http://127.0.0.1:{bootstrap}"

    def launch_prefill() -> Server:
        role = lab.tiny_role("llama", environment=common | {"TMPDIR": str(lab.scratch()), "KVFERRY_HTTP": f"127.0.0.1:{bootstrap}"})
        return launch("prefill", "prefill", role, lab.options(), lab.environment(), lab.scratch(), port)

    def ask(url: str, prompt: list[int]) -> Answer:
        return post(f"{url}/v1/completions", running["decode"].sampling | {"prompt": prompt}, headers=gateways.prefiller(port))

    def serve(url: str) -> str:
        """Checks the caches and the answers of new prompts. Returns prefill's engine ID."""
        asked = tiny_pairs.fresh()
        with all_moved(Pair(**running), asked):
            tiny_pairs.check(model, asked, together(functools.partial(ask, url), asked))
        return str(get(f"{node}/query").content["0"]["engine_id"])

    running: dict[str, Server] = {}
    decode = lab.tiny_role("llama", environment=common, core=1)
    try:
        start({"prefill": launch_prefill, "decode": functools.partial(lab.launch, "decode", "decode", decode)}, running)
        with gateways.sidecar(lab, "mooncake", running["decode"].port, f"--mooncake-bootstrap-port={bootstrap}") as url:
            before = serve(url)
            running.pop("prefill").process.stop()
            # The sidecar would end this request itself, because prefill refuses its half.
            params = {"do_remote_prefill": True, "transfer_id": "orphan", "remote_engine_id": before, "remote_bootstrap_addr": node}
            orphan = running["decode"].complete(tiny_pairs.fresh(40)[0], kv_transfer_params=params)
            assert orphan.status == HTTPStatus.INTERNAL_SERVER_ERROR, f"while prefill is down: want a failure, got {orphan}"
            start({"prefill": launch_prefill}, running)
            after = serve(url)
            assert after != before, f"prefill has kept the engine ID {before}, so this check shows nothing"
            serve(url)
    finally:
        stop(running)
    return f"{2 * len(tiny.LENGTHS)} caches arrive after the restart; while prefill is down, a request fails in {orphan.seconds:.1f} s"


def smg_with_grids(lab: Lab) -> str:
    """Qwen3-VL serves behind SMG by gRPC, which gives decode the grids of images without their pixels."""
    model, run = routed_models.qwen3(lab.scratch()), Run()
    with _behind_smg(lab, model, AS_NIXL, NO_WARM_UP) as (router, servers):
        run.send(router, (*TEXT, *IMAGES, *REPLACED))
        _lose_a_cache(run, router, servers)
    return run.finish()


def smg_with_salts(lab: Lab) -> str:
    """LLaVA serves behind SMG by gRPC, which gives decode a salt in place of an image. That needs KVFERRY_TRUST_ROUTER."""
    folder = llava.make(lab.scratch())
    # SMG chooses its processor by the model's name, and reads the size of a patch from this file.
    pixels = json.loads((folder / "processor_config.json").read_text())["image_processor"]
    (folder / "preprocessor_config.json").write_text(json.dumps(pixels | {"patch_size": llava.PATCH}))
    model, run = Model(folder, "<image>", image_size=(llava.SIDE, llava.SIDE), name="llava-1.5"), Run()
    with _behind_smg(lab, model, AS_NIXL, NO_WARM_UP | {"KVFERRY_TRUST_ROUTER": "1"}) as (router, servers):
        run.send(router, (*TEXT, *IMAGES, *REPLACED))
        _lose_a_cache(run, router, servers)
    return run.finish()


def smg_with_windows(lab: Lab) -> str:
    """A model with windows serves behind SMG by gRPC."""
    model, run = routed_models.for_text("windows", lab.scratch()), Run()
    with _behind_smg(lab, model, AS_NIXL, NO_WARM_UP) as (router, _):
        run.send(dataclasses.replace(router, exceptions={**router.exceptions, "one token": LAST_TOKEN}))
    return run.finish()


def smg_with_unknown_name(lab: Lab) -> str:
    """SMG asks for no transfer under the name KVFerryConnector. Decode warns of that, also after the servicer's warm-up."""
    model, run = routed_models.for_text("llama", lab.scratch()), Run()
    with _behind_smg(lab, model, KVFERRY, {}) as (router, servers):
        after_warm_up = len(servers.decode.log())
        assert WARNING in servers.decode.log(), "the warm-up has caused no warning, so this check shows nothing"
        unknown = Served(0, "SMG does not know the connector's name")
        run.send(dataclasses.replace(router, exceptions={request.name: unknown for request in TEXT}))
        sent = len(TEXT)
        while WARNING not in (log := servers.decode.log()[after_warm_up:]):
            assert sent < 200, f"got no warning in {sent} requests after the warm-up"
            router.ask(Request("short", tokens=5, fields={"max_tokens": 1}))
            sent += 1
    assert "NixlConnector" in log.partition(WARNING)[2].splitlines()[0], f"the warning does not name the remedy: {log}"
    return f"{run.finish()}; decode warns {sent} requests after the warm-up"


def dynamo_with_images(lab: Lab, *flags: str) -> str:
    """Qwen2.5-VL serves under Dynamo, which gives decode constant embeddings in place of an image. flags: of both servers."""
    model, run = routed_models.qwen(lab.scratch()), Run()
    with _under_dynamo(lab, model, "--enable-multimodal", "--enable-mm-embeds", *flags) as (router, servers):
        run.send(router, (*TEXT, *IMAGES, *REPLACED))
        _lose_a_cache(run, router, servers)
    return run.finish()


def dynamo_with_windows(lab: Lab) -> str:
    """A model with windows serves under Dynamo, which fails a request if prefill's answer has no parameters."""
    model, run = routed_models.for_text("windows", lab.scratch()), Run()
    with _under_dynamo(lab, model) as (router, _):
        run.send(dataclasses.replace(router, exceptions=UNDER_DYNAMO | WITH_WINDOWS))
    return run.finish()


def dynamo_with_another_model(lab: Lab) -> str:
    """Under Dynamo too, no cache moves to a decode server with an override."""
    model = routed_models.for_text("llama", lab.scratch())
    with _under_dynamo(lab, model, at_decode=("--hf-overrides", json.dumps(variants.UNLIKE))) as (router, _):
        return variants.refused_behind(router)


def _lose_a_cache(run: Run, router: Router, servers: Pair) -> None:
    """A request fails if the cache of its image is lost, because decode lacks the image. The same request is right afterwards."""
    request, node = with_images("image whose cache is lost", Picture()), servers.prefill.node()
    node.suspend()
    try:
        run.send(router, [dataclasses.replace(request, result=Refused(HTTPStatus.INTERNAL_SERVER_ERROR, "decode lacks the image"))])
    finally:
        node.resume()
    before, until = router.caches(), time.monotonic() + BACK_S
    while router.caches() == before and time.monotonic() < until:
        router.ask(Request(f"text at {time.monotonic()}"))
        time.sleep(0.5)
    run.send(router, [with_images("that image afterwards", Picture(), repeats=request.name)])


@contextlib.contextmanager
def _behind_smg(lab: Lab, model: Model, connector: Mapping[str, object], settings: Mapping[str, str]) -> Iterator[tuple[Router, Pair]]:
    """Runs servers that speak gRPC, and SMG in front of them. settings: variables of both servers."""
    variables = gateways.with_packages(lab.environment() | PYTHON_SERVICER | settings, gateways.SERVICER)
    variables["PYTHONPATH"] += f":{named_vllm(lab.scratch())}"
    ports = dict(zip(ROLES, free_ports(2), strict=True))
    serve = "vllm.entrypoints.cli.main", "serve", str(model.folder), "--grpc", "--host", "127.0.0.1"
    with _servers(lab, model, connector, variables, {side: [*serve, "--port", str(port)] for side, port in ports.items()}) as servers:
        processes = servers.prefill.process, servers.decode.process
        gateways.wait(lambda: all("gRPC server started" in server.log() for server in (servers.prefill, servers.decode)), *processes)
        flags = [word for side, port in ports.items() for word in (f"--{side}", f"grpc://127.0.0.1:{port}")]
        with gateways.smg(lab, "--model-path", str(model.folder), *flags) as url:
            yield Router("SMG by gRPC", url, model, servers.decode.log, BEHIND_SMG), servers


@contextlib.contextmanager
def _under_dynamo(lab: Lab, model: Model, *flags: str, at_decode: Sequence[str] = ()) -> Iterator[tuple[Router, Pair]]:
    """Runs Dynamo's workers, with the vLLM that it pins, and its frontend."""
    variables = pods.with_dynamo(lab.environment() | gateways.DYNAMO_ON_LOOPBACK, lab, OF_DYNAMO)
    commands = {side: ["dynamo.vllm", "--model", str(model.folder), "--disaggregation-mode", side, *flags] for side in ROLES}
    commands["decode"] += at_decode
    with (
        _servers(lab, model, AS_NIXL | {"kv_role": "kv_both"}, variables, commands) as servers,
        gateways.dynamo(lab, variables, [servers.prefill.process, servers.decode.process]) as url,
    ):
        yield Router("Dynamo", url, model, servers.decode.log, UNDER_DYNAMO, nested={"cache_salt": "nvext"}, echoes=False), servers


@contextlib.contextmanager
def _servers(
    lab: Lab, model: Model, connector: Mapping[str, object], variables: Mapping[str, str], commands: Mapping[str, Sequence[str]]
) -> Iterator[Pair]:
    """Starts servers that have no HTTP API, and does not wait for them. commands: by side, a module and its first arguments."""
    lab.stop()
    own = NO_COMPILING | {"VLLM_CPU_OMP_THREADS_BIND": "nobind", "OMP_NUM_THREADS": "1", "VLLM_NIXL_SIDE_CHANNEL_HOST": "127.0.0.1"}
    with contextlib.ExitStack() as stack:
        servers = []
        for side, command in commands.items():
            transfer = json.dumps({"kv_role": ROLES[side], **connector})
            flags = "--served-model-name", model.name, *ON_CPU, *_options(model), "--kv-transfer-config", transfer
            process = stack.enter_context(gateways.running(lab, side, [sys.executable, "-m", *command, *flags], {**variables, **own}))
            servers.append(Server(process, port=0, node_port=0, role=Role(model.folder)))
        yield Pair(*servers)


def _options(model: Model) -> tuple[str, ...]:
    return WITH_IMAGES if any(model.image_size) else ()
