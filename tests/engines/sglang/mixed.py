"""SGLang's part of the test that mixes every kind of request."""

from __future__ import annotations

import random
import re
import shutil
import threading
import time
from collections.abc import Mapping
from dataclasses import replace
from http import HTTPStatus

from .. import mixed, vision
from ..requests import Answer
from . import media, strays
from .beside import CHUNKS
from .lab import Lab
from .servers import CACHING, Deployment
from .traffic import check_arrived, check_free

TOKENS, LONGEST_AT_PREFILL = 48, 400
SMALL = "--max-total-tokens 640 --num-reserved-decode-tokens 4"
# SGLang admits requests so cautiously that a full pool alone seldom retracts one.
RETRACTING = {"SGLANG_TEST_RETRACT": "1", "SGLANG_TEST_RETRACT_INTERVAL": "20"}


def run(lab: Lab) -> str:
    """Decode has a small pool, and the model in another folder. Both servers have the time-outs of public recipes."""
    summary = mixed.run(_Traffic(lab))
    lab.stop()
    return summary


class _Traffic:
    """Implements `mixed.Traffic`. A server of a pair answers nothing alone, so transformers gives the expected answers."""

    def __init__(self, lab: Lab) -> None:
        self._lab, self._model = lab, vision.make(lab.scratch() / "vision")
        flags = f"{CHUNKS} --context-length {LONGEST_AT_PREFILL}", f"{SMALL} {CACHING}"
        prefill, decode = (replace(media.ROLE, options=(*media.ROLE.options, *own.split())) for own in flags)
        limits = {name: value for name, value in strays.RECIPES.items() if name.endswith("TIMEOUT")}
        self._deployment = Deployment(
            self._model, prefill, decode, shutil.copytree(self._model, lab.scratch() / "vision"), lab.patched() | limits | RETRACTING
        )
        self._servers = lab.pair(self._deployment)
        self._images = {seed: vision.answer(self._model, seed) for seed in range(3)}
        self._conversations = lab.prompts(seed=1, lengths=[30] * 4)
        self.kinds = {"text": self._text, "turn": self._turn, "image": self._image, "refused": self._refused}

    def kill(self, side: str) -> None:
        process = getattr(self._servers, side).process
        process.kill()
        process.stop()

    def revive(self) -> None:
        self._servers = self._lab.revived(self._deployment)

    def preempted(self) -> int:
        return sum(map(int, re.findall(r"#retracted_reqs: (\d+)", self._servers.decode.process.log.read_text())))

    def check_free(self) -> None:
        check_free(self._servers)

    def _text(self, source: random.Random, leaves: float | None) -> None:
        self._continue(self._lab.prompts(source.getrandbits(32), [source.randrange(1, 200)])[0], source, leaves)

    def _turn(self, source: random.Random, leaves: float | None) -> None:
        at = source.randrange(len(self._conversations))
        prompt = self._conversations[at] + self._lab.prompts(source.getrandbits(32), [source.randrange(1, 20)])[0]
        self._conversations[at] = (prompt + self._continue(prompt, source, leaves))[:200]

    def _continue(self, prompt: list[int], source: random.Random, leaves: float | None) -> list[int]:
        sampling = self._servers.sampling | {"max_new_tokens": TOKENS}
        tokens = self._tokens(self._servers.body(prompt) | {"sampling_params": sampling}, source, leaves)
        assert len(tokens) == TOKENS and all(self._lab.oracle(self._model).likeliest(prompt, tokens)), f"after {prompt}: got {tokens}"
        return tokens

    def _image(self, source: random.Random, leaves: float | None) -> None:
        seed = source.choice([*self._images])
        tokens = self._tokens(media.with_image(self._servers, vision.inline(seed)), source, leaves)
        assert tokens == self._images[seed], f"want {self._images[seed]}, got {tokens}"

    def _refused(self, source: random.Random, leaves: float | None) -> None:
        answer = self._send(self._servers.body([1000] * (LONGEST_AT_PREFILL + 1)), source, leaves)
        assert answer.status != HTTPStatus.OK or _is_abort(answer), str(answer)
        if answer.status != HTTPStatus.BAD_REQUEST:
            raise mixed.UnansweredError(answer)

    def _tokens(self, body: Mapping[str, object], source: random.Random, leaves: float | None) -> list[int]:
        decode, answer = self._servers.decode, self._send(body, source, leaves)
        if answer.tokens is None or _is_abort(answer):
            raise mixed.UnansweredError(answer)
        check_arrived(decode, answer.content["meta_info"]["id"])
        return answer.tokens

    def _send(self, body: Mapping[str, object], source: random.Random, leaves: float | None) -> Answer:
        """Returns decode's answer. A client that leaves aborts the request at one server, or at both."""
        servers, name = self._servers, f"{source.getrandbits(64):016x}"
        aborted = source.choice(([servers.prefill], [servers.decode], [servers.prefill, servers.decode]))

        def leave() -> None:
            time.sleep(leaves or 0)
            for server in aborted if leaves is not None else ():
                server.admin("abort_request", rid=name)

        threading.Thread(target=leave).start()
        answers = servers.send({**body, "rid": name})
        assert all(answer.seconds < servers.patience for answer in answers), f"a server hangs: {answers[0]}; {answers[1]}"
        return answers[1]


def _is_abort(answer: Answer) -> bool:
    return bool(answer.content["meta_info"]["finish_reason"]["type"] == "abort")
