"""Runs two vLLM engines without servers: one computes prompts, and the other continues them.

Each engine runs in its own process. The last phase uses nodes that copy nothing, and every answer must then be wrong.
This proves that the right answers depend on the transferred cache.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import psutil

from ..fault import in_place_of
from ..models import ANSWER_TOKENS, prompts
from .servers import BLOCK, CHUNK, KVFERRY, ROLES

START_S = 240
# A node restarts within a second. The nodes must then find each other again.
BACK_S = 60


@dataclass(frozen=True)
class Answer:
    """An engine's answer to one prompt."""

    tokens: list[int]
    params: dict[str, object] | None  # kv_transfer_params for the decode engine
    loaded: int  # prompt tokens that the engine did not compute


class Engine:
    """An engine in a process of its own."""

    def __init__(self, name: str, model: str, core: int, options: Mapping[str, Any]) -> None:
        self.name = name
        self._pipe, other = multiprocessing.Pipe()
        self.process = multiprocessing.get_context("spawn").Process(target=_serve, args=(name, model, core, options, other), daemon=True)
        self.process.start()
        other.close()

    def wait(self) -> None:
        """Waits until the engine has started."""
        assert self._pipe.poll(START_S), f"the {self.name} engine did not start in {START_S} s"
        self._pipe.recv()

    def ask(self, asked: Sequence[list[int]], params: Sequence[object]) -> list[Answer]:
        """Sends prompts to the engine as one batch, and returns the answers."""
        self._pipe.send((asked, params))
        answers: list[Answer] = self._pipe.recv()
        return answers

    def call(self, function: Callable[[], None]) -> None:
        """Calls a module-level function in the engine's process."""
        self._pipe.send((None, function))

    def kill_node(self) -> None:
        """Kills the engine's node, which is started again."""
        next(child for child in psutil.Process(self.process.pid).children(recursive=True) if child.name() == "kvferry").kill()


def _serve(name: str, model: str, core: int, options: Mapping[str, Any], pipe: Connection) -> None:
    """Runs an engine until the other end of the pipe is closed."""
    os.environ |= {"VLLM_ENABLE_V1_MULTIPROCESSING": "0", "VLLM_CPU_OMP_THREADS_BIND": str(core % (os.cpu_count() or 1))}
    from vllm import LLM, SamplingParams
    from vllm.config import KVTransferConfig

    engine = LLM(
        model=model, enforce_eager=True, max_model_len=1024, block_size=BLOCK, max_num_seqs=8,
        max_num_batched_tokens=CHUNK, kv_cache_memory_bytes=96 << 20, distributed_executor_backend="uni",
        kv_transfer_config=KVTransferConfig(kv_role=ROLES[name], **KVFERRY), **{"dtype": "float32"} | options,
    )  # fmt: skip
    pipe.send(None)
    tokens = ANSWER_TOKENS
    with contextlib.suppress(EOFError):
        while True:
            asked, params = pipe.recv()
            if asked is None:
                params()
                continue
            sampling = [
                SamplingParams(max_tokens=1 if (one or {}).get("do_remote_decode") else tokens, temperature=0, ignore_eos=True,
                               extra_args={"kv_transfer_params": one})
                for one in params
            ]  # fmt: skip
            outputs = engine.generate([{"prompt_token_ids": prompt} for prompt in asked], sampling, use_tqdm=False)
            pipe.send([Answer(list(out.outputs[0].token_ids), out.kv_transfer_params, out.num_cached_tokens or 0) for out in outputs])


class Pair:
    """Both engines."""

    def __init__(self, model: str, **options: Any) -> None:
        """options: extra vLLM settings for both engines."""
        self.prefill, self.decode = Engine("prefill", model, 0, options), Engine("decode", model, 1, options)
        self.prefill.wait()
        self.decode.wait()

    def ask(self, asked: Sequence[list[int]]) -> tuple[int, int]:
        """Returns how many caches decode loaded, and how many of its answers match a single engine's."""
        params = [answer.params or {} for answer in self.prefill.ask(asked, [{"do_remote_decode": True}] * len(asked))]
        for one in params:
            one.pop("remote_prefill_cached_tokens", None)  # Decode would report this instead of the tokens that it loaded.
        together = self.decode.ask(asked, params)
        alone = self.prefill.ask(asked, [None] * len(asked))
        loaded = sum(answer.loaded >= len(prompt) - 1 for prompt, answer in zip(asked, together, strict=True))
        return loaded, sum(one.tokens == other.tokens for one, other in zip(together, alone, strict=True))

    def stop(self) -> None:
        """Stops both engines."""
        for engine in (self.prefill, self.decode):
            engine.process.terminate()
            engine.process.join()

    def restart_nodes(self) -> None:
        """Kills both nodes, and waits until a cache moves again."""
        for engine in (self.prefill, self.decode):
            engine.kill_node()
        until = time.monotonic() + BACK_S
        seed = time.time_ns()
        while not self.ask(prompts(seed, [5]))[0]:
            assert time.monotonic() < until, f"no cache moves {BACK_S} s after the nodes were killed"
            seed += 1


def main(model: str, program: str, faulty: str) -> None:
    began = time.monotonic()
    pair = Pair(model)
    started = time.monotonic() - began
    asked = prompts(seed=1)
    loaded, right = pair.ask(asked)
    assert loaded == right == len(asked), f"of {len(asked)} prompts {loaded} were loaded, and {right} answers match a single engine's"
    with in_place_of(Path(program), Path(faulty)):
        pair.restart_nodes()
        others = prompts(seed=2, lengths=(33, 64, 200))
        loaded, control = pair.ask(others)
        assert loaded == len(others), f"with nodes that copy nothing, only {loaded} of {len(others)} prompts were loaded"
        assert control == 0, f"{control} of {len(others)} answers are right although nothing was copied"
    print(f"{right} of {len(asked)} answers match a single engine's, {control} of {len(others)} without copies; started in {started:.0f} s")


if __name__ == "__main__":
    main(*sys.argv[1:])
