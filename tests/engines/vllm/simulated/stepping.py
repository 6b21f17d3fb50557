"""A prefill engine with two ranks, which is stepped by hand and disturbed at each step of a prompt. A server decodes.

python -m engines.vllm.simulated.stepping FOLDER URL_OF_DECODE URL_OF_ITS_NODE
"""

from __future__ import annotations

import itertools
import os
import re
import secrets
import sys
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from ... import tiny
from ...device import paths
from ...requests import ANSWER_S, Answer, get, post
from ..servers import GREEDY, KVFERRY
from ..tiny_pairs import check, fresh, wait
from .lab import ROWS, SETTINGS

CHUNKS = 3
LENGTH = CHUNKS * tiny.CHUNK_TOKENS - 40
COUNTED_S = 2  # a node counts its ended rooms only every 0.1 s
DISTURBANCES = ("none", "preemption", "abort", "sample", "prefix", "weights")
IN_TURN, AT_ONCE, WITH_AN_ID = "in turn", "at once", "in turn with an ID"
TO_PREFILL, FROM_PREFILL = {"do_remote_decode": True}, {"do_remote_prefill": True}


class Stepped:
    """The engine, and the addresses of decode."""

    def __init__(self, folder: Path, url: str, node_url: str) -> None:
        os.environ["VLLM_ENABLE_V1_MULTIPROCESSING"] = "0"
        from vllm import LLM

        self._model, self._url, self._node_url, self._thread = tiny.Tiny("llama", folder), url, node_url, ThreadPoolExecutor(1)
        options = {"skip_tokenizer_init": True, "attention_config": ROWS, "disable_custom_all_reduce": True, **SETTINGS}
        transfer = KVFERRY | {"kv_role": "kv_producer"}
        self._llm = LLM(str(folder), tensor_parallel_size=2, served_model_name="m", kv_transfer_config=transfer, **options)
        self._core = self._llm.llm_engine.engine_core.engine_core
        self._answers: dict[str, Any] = {}

    def play(self, disturbance: str, step: int, way: str) -> bool:
        """Disturbs a prompt after so many steps. Reports whether its cache has arrived. Raises unless the answer is right."""
        (prompt,), shared = fresh(LENGTH), {} if way == IN_TURN else {"transfer_id": secrets.token_hex()}
        at_once = way == AT_ONCE
        before = self._arrived()
        name = self._ask(prompt, TO_PREFILL | shared, "0_" * (disturbance == "sample") + secrets.token_hex(4))
        here = self._decode(prompt, FROM_PREFILL | shared) if at_once else None
        for _ in range(step):
            self._step()
            time.sleep(0.2 * at_once)  # for the grant, and for chunks that must not leave before their step has run
        self._disturb(disturbance, name, prompt, shared)
        self._ask(fresh(LENGTH)[0], None)  # it takes freed blocks, and keeps a step queued
        while name in self._core.scheduler.requests and name not in self._answers:
            self._step()
        here = here or self._decode(prompt, self._answers.get(name))
        if disturbance == "none" and not at_once:
            here.result(ANSWER_S)
            assert self._arrives(before), "the cache waits for a step of prefill"
        while not here.done() or self._core.scheduler.has_requests():
            self._step()
        check(self._model, [prompt], [here.result()])
        return self._arrives(before)

    def _disturb(self, disturbance: str, name: str, prompt: Sequence[int], shared: dict[str, str]) -> None:
        scheduler = self._core.scheduler
        if disturbance == "preemption":
            while scheduler.running:
                scheduler._preempt_request(scheduler.running.pop(), time.monotonic(), drop_stale_output=True)
            scheduler.kv_cache_manager.evict_blocks(set(range(len(scheduler.kv_cache_manager.block_pool.blocks))))
        elif disturbance == "abort":
            self._core.abort_requests([name])
        elif disturbance == "sample":
            self._ask(prompt, TO_PREFILL | shared, f"1{name[1:]}")
        elif disturbance == "prefix":
            self._ask([*prompt[:-9], 3], None)
        elif disturbance == "weights":
            self._core.set_weight_version(version := secrets.token_hex(4))
            post(f"{self._url}/update_weight_version", {"new_version": version})

    def _ask(self, prompt: Sequence[int], params: object, name: str = "") -> str:
        from vllm import SamplingParams

        sampling = SamplingParams(temperature=0, max_tokens=1, ignore_eos=True, extra_args={"kv_transfer_params": params})
        self._llm.llm_engine.add_request(name := name or secrets.token_hex(4), {"prompt_token_ids": list(prompt)}, sampling)
        return name

    def _step(self) -> None:
        if not self._core.scheduler.has_requests():
            time.sleep(0.005)
            return
        self._answers |= {output.request_id: output.kv_transfer_params for output in self._llm.llm_engine.step() if output.finished}

    def _decode(self, prompt: Sequence[int], params: object) -> Future[Answer]:
        body = GREEDY | {"max_tokens": tiny.TOKENS, "prompt": prompt, "kv_transfer_params": params}
        return self._thread.submit(post, f"{self._url}/v1/completions", body)

    def _arrives(self, before: int) -> bool:
        """Reports whether decode's node counts another cache."""
        until = time.monotonic() + COUNTED_S
        while self._arrived() == before and time.monotonic() < until:
            time.sleep(0.02)
        return self._arrived() > before

    def _arrived(self) -> int:
        """Returns the caches that decode's node has received."""
        counts = re.findall(
            r'^kvferry_rooms_total{.*outcome="complete".*} (\S+)$', str(get(f"{self._node_url}/metrics").content), re.MULTILINE
        )
        return sum(map(int, counts))


def main(folder: Path, url: str, node_url: str) -> None:
    os.environ["VLLM_DISABLE_REQUEST_ID_RANDOMIZATION"] = "1"
    stepped = Stepped(folder, url, node_url)
    wait(lambda: stepped.play("prefix", 0, IN_TURN), "a pair")
    arrived: Counter[bool] = Counter()
    moments = [*itertools.product(range(1, CHUNKS + 1), (IN_TURN, AT_ONCE)), (CHUNKS, WITH_AN_ID)]  # only the last step has a proof
    for disturbance, (step, way) in itertools.product(DISTURBANCES, moments):
        print(disturbance, step, way, file=sys.stderr, flush=True)
        arrived[has_arrived := stepped.play(disturbance, step, way)] += 1
        may_be_lost = disturbance in ("abort", "weights") or (disturbance == "preemption" and way == AT_ONCE)
        assert has_arrived or may_be_lost, f"the cache has not arrived after a {disturbance} at step {step}"
    paths.report()
    print(f"all answers are right after {arrived.total()} disturbances, and {arrived[True]} of those caches arrive")


if __name__ == "__main__":
    main(Path(sys.argv[1]), *sys.argv[2:])
