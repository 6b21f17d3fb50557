"""Measures the CPU time that the connector takes from vLLM's scheduler and event loop, beside NixlConnector in the same process.

The scheduler is vLLM's. It has neither a model nor workers, so a transfer ends when this program says so.
"""

from __future__ import annotations

import asyncio
import base64
import gc
import json
import os
import pickle
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import numpy as np
import vllm

from kvferry.vllm import sent
from kvferry.vllm.scheduler import inputs

from . import bare, caches

BLOCK = 16
REPEATS = 9
# The tokens of each prompt that no cache has.
NEW = 300
SAMPLES, SAMPLED_TOKENS, LONG_TOKENS = 16, 1 << 17, 1_000_000
# The number and the bytes of inline media.
MEDIA = (20, 1_000_000), (1, 100_000_000)
CONNECTORS = {"kv_connector": "KVFerryConnector", "kv_connector_module_path": "kvferry.vllm"}, {"kv_connector": "NixlConnector"}
LLAMA = {
    "architectures": ["LlamaForCausalLM"], "model_type": "llama", "hidden_size": 128, "intermediate_size": 128, "num_attention_heads": 4,
    "num_key_value_heads": 2, "num_hidden_layers": 4, "vocab_size": 150000, "max_position_embeddings": 1 << 21,
}  # fmt: skip

_random = np.random.default_rng(1)


class Server:
    """A scheduler that has a long prefix in its cache."""

    def __init__(self, connector: dict[str, str], role: bare.Role, cached: int) -> None:
        model, blocks = Path(tempfile.mkdtemp()), cached // BLOCK + 9000
        (model / "config.json").write_text(json.dumps(LLAMA))
        config = bare.EngineArgs(
            model=str(model), dtype="float32", enforce_eager=True, skip_tokenizer_init=True, max_model_len=cached + 4096, block_size=BLOCK,
            max_num_batched_tokens=SAMPLED_TOKENS, async_scheduling=False, enable_prefix_caching=True,
            kv_transfer_config=bare.KVTransferConfig(**connector, kv_role=role, engine_id="own"),
        ).create_engine_config()  # fmt: skip
        config.cache_config.num_gpu_blocks, config.cache_config.block_size = blocks, BLOCK
        with mock.patch.object(bare, "BLOCKS", blocks), mock.patch.object(caches, "BLOCK", BLOCK):
            groups = bare.cache_config(caches.FULL)
        self._scheduler = bare.Scheduler(
            vllm_config=config, kv_cache_config=groups, structured_output_manager=bare.StructuredOutputManager(config),
            block_size=BLOCK, hash_block_size=BLOCK,
        )  # fmt: skip
        hasher = bare.get_hash_fn_by_name("sha256")
        bare.init_none_hash(hasher)
        self._hasher, self._role, self._seconds = bare.get_request_block_hasher(BLOCK, hasher), role, 0.0
        self._core = SimpleNamespace(preprocess_add_request=lambda request: (request, 0), mm_receiver_cache=None)
        if connector is CONNECTORS[0]:
            inputs.watch(self._core, receives=role == "kv_consumer")
        self._prefix = _tokens(cached)
        self.ask("first")
        self.finish()

    def ask(self, name: str, samples: int = 1) -> None:
        """Adds a request that begins with the prefix."""
        tokens = np.concatenate([self._prefix, _tokens(NEW)])
        for sample in range(samples):
            wish = {"kv_transfer_params": self._wish(name, len(tokens))}
            sampling = bare.SamplingParams(max_tokens=1, temperature=0, extra_args=wish)
            own = f"{sample}_{name}" if samples > 1 else name
            request = bare.Request(own, vllm.v1.request.TokenBuffer(tokens), sampling, None, block_hasher=self._hasher)
            self._core.preprocess_add_request(request)  # on the input thread, so it does not count
            self._timed(self._scheduler.add_request, request)

    def _wish(self, name: str, length: int) -> dict[str, Any]:
        if self._role == "kv_producer":
            return {"do_remote_decode": True}
        place = {"remote_engine_id": "other", "remote_request_id": name, "remote_host": "127.0.0.1", "remote_port": 1, "tp_size": 1}
        blocks = [list(range(1, 2 + length // BLOCK))]
        return place | {"do_remote_prefill": True, "do_remote_decode": False, "remote_block_ids": blocks, "remote_num_tokens": length}

    def step(self, *, ends_transfers: bool) -> None:
        """Makes a step."""
        planned = self._timed(self._scheduler.schedule)
        self._timed(pickle.dumps, planned, pickle.HIGHEST_PROTOCOL)
        requests, names = self._scheduler.requests, list(planned.num_scheduled_tokens)
        report = vllm.v1.outputs.KVConnectorOutput()
        if ends_transfers:
            report.finished_sending = {name for name, one in requests.items() if one.is_finished()}
            report.finished_recving = {name for name, one in requests.items() if one.status.name == "WAITING_FOR_REMOTE_KVS"}
        tokens = [[bare.TOKEN] if requests[name].num_computed_tokens >= requests[name].num_tokens else [] for name in names]
        result = bare.ModelRunnerOutput(req_ids=names, sampled_token_ids=tokens, kv_connector_output=report)
        self._timed(self._scheduler.update_from_output, planned, result)

    def finish(self) -> None:
        """Makes steps until no request is left."""
        for _ in range(1000):
            self.step(ends_transfers=True)
            if not self._scheduler.requests:
                return
        raise AssertionError(f"requests stay: {list(self._scheduler.requests)}")

    def take(self) -> float:
        """Returns the CPU time of the scheduler's thread since the last call."""
        seconds, self._seconds = self._seconds, 0.0
        return seconds

    def _timed(self, work: Callable[..., Any], *arguments: Any) -> Any:
        began = time.thread_time()
        result = work(*arguments)
        self._seconds += time.thread_time() - began
        return result


def _tokens(count: int) -> Any:
    return _random.integers(10, LLAMA["vocab_size"], count, dtype=np.int32)


def _waiting_samples(connector: dict[str, str]) -> Iterator[float]:
    server = Server(connector, "kv_consumer", SAMPLED_TOKENS)
    server.ask("sampled", SAMPLES)
    server.step(ends_transfers=False)
    while True:
        server.take()
        server.step(ends_transfers=False)
        yield server.take()


def _long_requests(connector: dict[str, str], role: bare.Role) -> Iterator[float]:
    server = Server(connector, role, LONG_TOKENS)
    for number in range(REPEATS):
        server.take()
        server.ask(f"long-{number}")
        server.finish()
        yield server.take()


def _stalls(work: Callable[[], object]) -> Iterator[float]:
    """Yields the longest CPU time between two turns of an event loop, while a thread does the work."""

    async def longest() -> float:
        turns, task = [time.process_time()], asyncio.ensure_future(asyncio.to_thread(work))
        while not task.done():
            await asyncio.sleep(0.0002)
            turns.append(time.process_time())
        return float(np.diff(turns).max())

    while True:
        yield asyncio.run(longest())


def _compare(what: str, own: Iterator[float], other: Iterator[float], peer: str = "NIXL") -> None:
    """Takes both times in turns, and prints their medians."""
    ours, theirs = map(statistics.median, zip(*[(next(own), next(other)) for _ in range(REPEATS)], strict=True))
    print(f"{what}: {1000 * ours:.2f} ms, {peer} {1000 * theirs:.2f} ms, ratio {ours / theirs:.2f}", flush=True)


def _compare_media(count: int, size: int) -> None:
    urls = ["data:image/png;base64," + base64.b64encode(os.urandom(size)).decode() for _ in range(count)]
    parts = [{"type": "image_url", "image_url": {"url": url}} for url in urls]
    body = json.dumps(parts)
    what = f"the event loop's longest stall for {count} x {size // 10**6} MB"
    _compare(what, _stalls(lambda: sent.Media(parts, {})), _stalls(lambda: json.loads(body)), "parsing")


def main() -> None:
    bare.start_alone()
    gc.disable()  # as vLLM freezes what it has at its start
    _compare(f"decode's step while {SAMPLES} samples of {SAMPLED_TOKENS} tokens wait", *map(_waiting_samples, CONNECTORS))
    for role in ("kv_producer", "kv_consumer"):
        _compare(f"a request of {LONG_TOKENS} tokens at {role}", *(_long_requests(one, role) for one in CONNECTORS))
    for count, size in MEDIA:
        _compare_media(count, size)


if __name__ == "__main__":
    main()
