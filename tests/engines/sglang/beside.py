"""Tests the features of SGLang that people run beside KVFerry."""

from __future__ import annotations

import collections
import random
import re
import time
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from typing import TYPE_CHECKING

from .. import device, tiny
from ..lab import wrong
from .lab import Lab
from .servers import CACHING, Deployment, Pair, Role
from .traffic import abort, check_arrived, check_free

if TYPE_CHECKING:
    from . import simulated

REQUESTS, AT_ONCE, TOKENS = 60, 16, 24
# Decode's pool is too small for all running requests, so SGLang retracts some.
SMALL = "--max-total-tokens 900 --num-reserved-decode-tokens 4"
CHUNKS = "--chunked-prefill-size 64"
HICACHE = (
    "--enable-hierarchical-cache --hicache-ratio 4 --hicache-io-backend direct --hicache-mem-layout layer_first"
    ' --hicache-storage-backend file --hicache-storage-backend-extra-config {"prefetch_threshold":16}'
    " --hicache-storage-prefetch-policy wait_complete --max-total-tokens 192 --context-length 160 --num-reserved-decode-tokens 8"
    " --max-running-requests 2 --cuda-graph-bs-decode 1 2"
)


def optimistic(lab: Lab) -> str:
    """Prefill computes before decode has pages, and gives way to requests that have some."""
    return crowd(lab, f"{CHUNKS} --optimistic-prefill-attempts 2 --max-total-tokens 1200", f"{SMALL} {CACHING}")


def dp_attention(lab: Lab) -> str:
    """Both servers have two ranks of data-parallel attention."""
    ranks = "--attn-dp-size 2 --no-enable-tp-lm-head-all-to-all"
    return crowd(lab, f"{CHUNKS} {ranks}", f"{SMALL} {ranks}", tensor_parallel=2)


def crowd(lab: Lab, at_prefill: str, at_decode: str, tensor_parallel: int = 1) -> str:
    """Runs `disturbed` on servers with these flags."""
    model = tiny.Tiny("qwen3", lab.scratch() / "qwen3")
    roles = (
        Role(tensor_parallel, options=("--skip-tokenizer-init", "--context-length", "512", *flags.split()))
        for flags in (at_prefill, at_decode)
    )
    return disturbed(lab.pair(Deployment(model.folder, *roles, environment=lab.patched())), model)


def disturbed(servers: Pair, model: tiny.Tiny, requests: int = REQUESTS, at_once: int = AT_ONCE) -> str:
    """Sends requests with shared prefixes, and aborts a third of them. All others must be right, and no page may stay in use."""
    source = random.Random(1)
    stems, endings = tiny.prompts(1, [130] * 3), tiny.prompts(2, [source.randrange(1, 70) for _ in range(12)])
    asked = [source.choice(stems)[: source.choice((0, 16, 50, 128))] + ending for ending in endings]
    wanted = [model.answer(prompt, TOKENS) for prompt in asked]

    def ask(at: int) -> str:
        body = servers.body(asked[at % len(asked)]) | {"rid": f"r{at}-", "sampling_params": servers.sampling | {"max_new_tokens": TOKENS}}
        with ThreadPoolExecutor(1) as thread:
            if at % 3 == 0:
                thread.submit(_abort_soon, servers, body["rid"], random.Random(at))
            answers = servers.send(body)
        assert all(answer.status for answer in answers), f"request {at}: {answers[0]}; {answers[1]}"
        last = answers[1]
        if at % 3 == 0 and (last.status != HTTPStatus.OK or last.content["meta_info"]["finish_reason"]["type"] == "abort"):
            return "aborted"
        assert last.tokens == wanted[at % len(asked)], f"request {at}: want {wanted[at % len(asked)]}, got {last}"
        check_arrived(servers.decode, body["rid"])
        return "right"

    with ThreadPoolExecutor(at_once) as clients:
        counts = collections.Counter(clients.map(ask, range(requests)))
    check_free(servers)
    return f"{counts['right']} answers are right, {counts['aborted']} requests were aborted, and all pages are free"


def _abort_soon(servers: Pair, request: object, source: random.Random) -> None:
    time.sleep(2 * source.random())
    for server in source.choice(([servers.prefill], [servers.decode], [servers.prefill, servers.decode])):
        abort(server, request)


def hicache(lab: simulated.Lab) -> str:
    """Both servers have HiCache, with one store of files. Wherever decode finds a prefix, only the tokens after it move."""
    model, store = lab.tiny("llama"), {"SGLANG_HICACHE_FILE_BACKEND_STORAGE_DIR": str(lab.scratch())}
    roles = Role(options=tuple(HICACHE.split())), Role(options=(*HICACHE.split(), CACHING))
    servers = lab.pair(Deployment(model.folder, *roles, environment=store, order=device.LATE))

    def moved(prompt: list[int]) -> int:
        _, answer = servers.ask(prompt)
        assert not (errors := wrong(model, [prompt], [answer])), errors[0]
        check_arrived(servers.decode, answer.content["meta_info"]["id"])
        return int(re.findall(r'room complete.*"bytes": ?(\d+)', servers.decode.process.log.read_text())[-1])

    (stem,), others, endings = tiny.prompts(1, [70]), tiny.prompts(2, [90, 90]), tiny.prompts(3, [9] * 3)
    whole = moved(stem)
    found = {"the GPU": moved(stem[:66] + endings[0])}
    for prompt in others:  # they push the prefix out of the GPU
        moved(prompt)
    found["host memory"] = moved(stem[:66] + endings[1])
    for server in (servers.prefill, servers.decode):
        server.forget()
    found["the store"] = moved(stem[:66] + endings[2])
    assert all(0 < size < whole / 2 for size in found.values()), f"bytes after a prefix: got {found}, want far less than {whole}"
    return f"6 answers are right, with prefixes from {', '.join(found)}"
