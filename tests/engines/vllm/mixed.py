"""vLLM's part of the test that mixes every kind of request."""

from __future__ import annotations

import random
import shutil
import uuid
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus
from typing import Any

from .. import mixed, tiny
from ..requests import ANSWER_S, Answer, get, post
from . import llava, routers
from .deployments import SAMPLED
from .lab import OBSERVED, Lab
from .servers import Role, Server
from .traffic import check_free, wait_until_moving

TOKENS, LONGEST_AT_PREFILL = 48, 320
# In log-probabilities. On CPUs, those of the model with state change by up to 0.022 with their batch, also without a connector.
NEAR_TIE = 0.06
AT_PREFILL = "--max-model-len", str(LONGEST_AT_PREFILL)
AT_DECODE = "--max-model-len", "384", "--num-gpu-blocks-override", "24"
# Prefill frees the cache of a client that has left between the two requests only after its lease.
CONNECTOR = OBSERVED | {"kv_connector_extra_config": {"kv_lease_duration": 10}}


def run(lab: Lab) -> str:
    """Runs a model with images, which decode has in another folder, and one with state. Decode has a small cache."""
    here = llava.make(lab.scratch() / "model")
    pictured = Role(here, options=llava.OPTIONS), Role(shutil.copytree(here, lab.scratch() / "model"), options=llava.OPTIONS)
    summaries = [
        f"{name}: {mixed.run(_Traffic(lab, *roles, placeholder))}"
        for name, roles, placeholder in (("images", pictured, llava.placeholder(here)), ("state", [lab.tiny_role("state")] * 2, None))
    ]
    lab.stop()
    return ". ".join(summaries)


class _Traffic:
    """Implements `mixed.Traffic`. Decode fails a request whose cache does not arrive."""

    def __init__(self, lab: Lab, prefill: Role, decode: Role, placeholder: int | None) -> None:
        """placeholder: the token of an image, if the model takes images."""
        self._lab, self._placeholder = lab, placeholder
        self._roles = (
            replace(prefill, options=prefill.options + AT_PREFILL, connector=CONNECTOR, answer_tokens=TOKENS),
            replace(decode, options=decode.options + AT_DECODE, connector=CONNECTOR, answer_tokens=TOKENS, core=1),
        )
        self._servers = lab.pair(*self._roles)
        wait_until_moving(self._servers)
        # Requests name their prefill until the killed server is back. Otherwise decode may wait 120 s for another prefill to get them.
        (engine,) = get(f"http://127.0.0.1:{self._servers.prefill.node_port}/query").content.values()
        self._to_decode = {"remote_engine_id": engine["engine_id"]}
        self._conversations = tiny.prompts(1, [70] * 4)
        self._answers: list[tuple[Mapping[str, object], Any]] = []  # each with its request
        self.kinds = {"text": self._text, "turn": self._turn, "samples": self._samples, "refused": self._refused}
        if placeholder is not None:
            self.kinds["image"] = self._image

    def kill(self, side: str) -> None:
        process = getattr(self._servers, side).process
        process.kill()
        process.stop()

    def revive(self) -> None:
        self._servers = self._lab.pair(*self._roles)
        wait_until_moving(self._servers)
        self._to_decode = {}

    def preempted(self) -> int:
        return int(self._servers.decode.metrics()["vllm:num_preemptions_total"])

    def check_free(self) -> None:
        """Also compares the answers, now that prefill is there to compute them alone."""
        check_free(self._servers)
        with ThreadPoolExecutor(mixed.AT_ONCE) as threads:
            list(threads.map(self._compare, *zip(*self._answers, strict=True)))
        for server in (self._servers.prefill, self._servers.decode):
            assert not (held := server.held()), f"the {server.process.name} server holds {held}"

    def _text(self, source: random.Random, leaves: float | None, **fields: object) -> None:
        self._good({"prompt": tiny.prompts(source.getrandbits(32), [source.randrange(2, 200)])[0], **fields}, source, leaves)

    def _samples(self, source: random.Random, leaves: float | None) -> None:
        self._text(source, leaves, n=3, **SAMPLED)

    def _turn(self, source: random.Random, leaves: float | None) -> None:
        at = source.randrange(len(self._conversations))
        prompt = self._conversations[at] + tiny.prompts(source.getrandbits(32), [source.randrange(1, 20)])[0]
        answer = self._good({"prompt": prompt}, source, leaves)
        # A random model may answer with an image's token. Decode refuses a prompt that has it without an image.
        self._conversations[at] = [token for token in prompt + answer if token != self._placeholder][:200]

    def _image(self, source: random.Random, leaves: float | None) -> None:
        self._good(llava.body(source.choice(("red", "green", "blue"))), source, leaves)

    def _refused(self, source: random.Random, leaves: float | None) -> None:
        decode = self._servers.decode
        transfer = f"{source.getrandbits(64):x}"
        answer = self._at_once({"prompt": tiny.prompts(source.getrandbits(32), [LONGEST_AT_PREFILL + 1])[0]}, transfer, leaves)
        assert answer.status != HTTPStatus.OK, str(answer)
        if answer.status != HTTPStatus.INTERNAL_SERVER_ERROR or "refused by prefill with status 400" not in decode.log():
            raise mixed.UnansweredError(answer)

    def _good(self, body: Mapping[str, object], source: random.Random, leaves: float | None) -> list[int]:
        if source.random() < 0.5:
            answer = self._at_once(body, str(uuid.uuid4()), leaves)
        elif (answer := _ask(self._servers.prefill, body, leaves, max_tokens=1, kv_transfer_params=routers.TO_PREFILL)).tokens:
            answer = _ask(self._servers.decode, body, leaves, kv_transfer_params=answer.content["kv_transfer_params"])
        if answer.tokens is None:
            raise mixed.UnansweredError(answer)
        self._answers += [(body, choice["token_ids"]) for choice in answer.content["choices"]]
        return answer.tokens

    def _at_once(self, body: Mapping[str, object], transfer: str, leaves: float | None) -> Answer:
        sends, receives = ({flag: True, "transfer_id": transfer} for flag in ("do_remote_decode", "do_remote_prefill"))
        with ThreadPoolExecutor(1) as thread:
            there = thread.submit(_ask, self._servers.prefill, body, leaves, max_tokens=1, kv_transfer_params=sends)
            answer = _ask(self._servers.decode, body, leaves, kv_transfer_params=receives | self._to_decode)
            there.result()
        return answer

    def _compare(self, body: Mapping[str, object], got: list[int]) -> None:
        """Raises unless an answer equals that of one server alone, up to a near tie."""
        is_chat = "messages" in body
        fields = {"logprobs": True, "top_logprobs": 10} if is_chat else {"logprobs": 10}
        alone = _ask(self._servers.prefill, body, None, n=1, temperature=0, top_k=0, return_tokens_as_token_ids=True, **fields)
        assert alone.tokens is not None and len(got) == TOKENS, f"got {got}, and alone {alone}"
        if got != alone.tokens:
            at = next(at for at in range(TOKENS) if got[at] != alone.tokens[at])
            logs = alone.content["choices"][0]["logprobs"]
            best = {one["token"]: one["logprob"] for one in logs["content"][at]["top_logprobs"]} if is_chat else logs["top_logprobs"][at]
            gap = max(best.values()) - best.get(f"token_id:{got[at]}", -float("inf"))
            assert gap < NEAR_TIE, f"token {at} after {body}: want {alone.tokens}, got {got}; the best were {best}"


def _ask(server: Server, body: Mapping[str, object], leaves: float | None, **fields: object) -> Answer:
    route = "chat/completions" if "messages" in body else "completions"
    answer = post(f"{server.url}/v1/{route}", {**server.sampling, **body, **fields}, leaves or ANSWER_S)
    assert answer.seconds < ANSWER_S, f"the {server.process.name} server hangs: {answer}"
    return answer
