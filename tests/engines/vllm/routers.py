"""Sends requests to a pair of servers in the formats of common routers, and through vllm-router itself."""

from __future__ import annotations

import contextlib
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path

from ..processes import Process, free_ports
from ..requests import ANSWER_S, Answer, get, get_status, post
from .servers import Pair, Server

# The router first asks both servers whether they are healthy.
ROUTER_S = 60
# The empty fields that NIXL-style routers send to prefill. Some routers omit them.
EMPTY: dict[str, object] = dict.fromkeys(("remote_engine_id", "remote_block_ids", "remote_host", "remote_port"))
TO_PREFILL = {"do_remote_decode": True, "do_remote_prefill": False, **EMPTY}

Send = Callable[[Pair, object], Answer]


def nixl(pair: Pair, prompt: object, **fields: object) -> Answer:
    """Asks prefill, then passes the returned parameters to decode, like vLLM's own proxies and llm-d's nixlv2."""
    request = str(uuid.uuid4())
    return decode(pair, prompt, prefill(pair, prompt, request, **fields), request, **fields)


def new_id() -> dict[str, object]:
    """Returns the parameter by which a router chooses a transfer's ID."""
    return {"transfer_id": f"xfer-{uuid.uuid4()}"}


def prefill(pair: Pair, prompt: object, request: str = "", added: Mapping[str, object] = {}, **fields: object) -> dict[str, object]:
    """Computes a prompt at prefill. Returns the parameters for decode's request. added: further kv_transfer_params."""
    answer = pair.prefill.complete(prompt, request=request, kv_transfer_params={**TO_PREFILL, **added}, **fields | {"max_tokens": 1})
    assert answer.status == HTTPStatus.OK, f"prefill: {answer}"
    params = answer.content["kv_transfer_params"]
    assert isinstance(params, dict), f"prefill's answer has no parameters for decode: {answer}"
    return params


def decode(pair: Pair, prompt: object, params: Mapping[str, object], request: str = "", **fields: object) -> Answer:
    """Continues a prefilled prompt at decode."""
    return pair.decode.complete(prompt, request=request, kv_transfer_params=params, **fields)


def dynamo(pair: Pair, prompt: object) -> Answer:
    """Imitates Dynamo's workers: each side gets its own request ID, and empty fields are omitted."""
    answer = pair.prefill.complete(
        prompt, request=uuid.uuid4().hex, max_tokens=1, min_tokens=1, kv_transfer_params={"do_remote_decode": True}
    )
    assert answer.status == HTTPStatus.OK, f"prefill: {answer}"
    return decode(pair, prompt, answer.content["kv_transfer_params"], uuid.uuid4().hex)


def mooncake(pair: Pair, prompt: object) -> Answer:
    """Queries prefill's engine ID, then asks both sides at once, like vLLM's Mooncake proxy and llm-d's mooncake."""
    address = f"http://127.0.0.1:{pair.prefill.node_port}"
    engines = get(f"{address}/query")
    assert engines.status == HTTPStatus.OK, f"GET /query: {engines}"
    ((_, engine),) = engines.content.items()
    return both(pair, prompt, remote_engine_id=engine["engine_id"], remote_bootstrap_addr=address)


def push(pair: Pair, prompt: object) -> Answer:
    """Asks both sides at once without identifying prefill, like vLLM's push demo."""
    return both(pair, prompt, remote_request_id=str(uuid.uuid4()), remote_host="127.0.0.1", remote_port=0, tp_size=1)


def both(pair: Pair, prompt: object, **to_decode: object) -> Answer:
    """Asks both sides at once, with a common transfer_id."""
    with ThreadPoolExecutor(2) as threads:
        there, here = begin_both(threads, pair, prompt, **to_decode)
        assert there.result().status == HTTPStatus.OK, f"prefill: {there.result()}"
        return here.result()


def begin_both(threads: ThreadPoolExecutor, pair: Pair, prompt: object, **to_decode: object) -> tuple[Future[Answer], Future[Answer]]:
    """Asks both sides at once. Returns the futures of prefill's and decode's answers."""
    request, transfer = str(uuid.uuid4()), new_id()
    receives = {"do_remote_prefill": True, "do_remote_decode": False, **transfer, **to_decode}
    sends = {"do_remote_decode": True, "do_remote_prefill": False, **transfer}
    here = threads.submit(pair.decode.complete, prompt, request=request, kv_transfer_params=receives)
    there = threads.submit(pair.prefill.complete, prompt, request=request, kv_transfer_params=sends, max_tokens=1)
    return there, here


@contextlib.contextmanager
def vllm_router(
    prefills: Sequence[Server],
    decodes: Sequence[Server],
    environment: Mapping[str, str],
    folder: Path,
    kind: str = "nixl",
    timeout: float = ANSWER_S,
) -> Iterator[Callable[[object], Answer]]:
    """Runs vllm-router with its defaults, and yields a function that sends it a prompt."""
    with before(prefills, decodes, environment, folder, "--kv-connector", kind) as url:
        yield lambda prompt: post(f"{url}/v1/completions", decodes[0].sampling | {"prompt": prompt}, timeout)


@contextlib.contextmanager
def before(
    prefills: Sequence[Server], decodes: Sequence[Server], environment: Mapping[str, str], folder: Path, *flags: str
) -> Iterator[str]:
    """Starts vllm-router, waits until it serves, and yields its URL."""
    port, metrics = free_ports(2)
    command = [
        sys.executable, "-m", "vllm_router.launch_router", "--host", "127.0.0.1", "--port", str(port),
        "--prometheus-host", "127.0.0.1", "--prometheus-port", str(metrics), "--vllm-pd-disaggregation", *flags,
        *(word for server in prefills for word in ("--prefill", server.url, str(server.node_port))),
        *(word for server in decodes for word in ("--decode", server.url)),
    ]  # fmt: skip
    process = Process("router", command, environment, folder / "router.log")
    url = f"http://127.0.0.1:{port}"
    try:
        until = time.monotonic() + ROUTER_S
        while get_status(f"{url}/health") != HTTPStatus.OK:
            assert process.alive() and time.monotonic() < until, f"the router does not start: {process.tail()}"
            time.sleep(0.2)
        yield url
    finally:
        process.stop()
