"""Pairs each tested release of SGLang with the next one, on the simulated GPU."""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from .. import device, rolling
from ..device.mutants import mutated
from ..lab import wrong
from ..requests import Answer
from . import NEEDS, VERSIONS
from .forks import Forks, running
from .servers import Deployment, Pair, Role, Server, launch
from .traffic import check_arrived, wait

# Keys and values, latents, a sliding window and state, each with what SGLang logs if it has such a pool.
KINDS = {"llama": "V size:", "latents": "KV size:", "gemma4": "SWAKVPool", "mamba": "Mamba Cache is allocated"}
# By default, thousands of slots for state would fill the simulated GPU.
SMALL = "--max-mamba-cache-size", "32"
# The prompts end inside a page, at the end of one beyond the window, and in a second chunk.
LENGTHS = 21, 48, 70
# The first token's log-probabilities are in prefill's metadata. The salt and the key enter the hash of the prompt.
FIELDS = {"return_logprob": True, "top_logprobs_num": 2, "cache_salt": "tenant", "extra_key": "key"}
# Of a log-probability. It shows a slightly wrong cache that gives the same tokens.
TOLERANCE = 0.01
# For `mutated`: the plug-in forgets how keys and values are laid out, so they move as whole pages.
AS_WHOLE_PAGES = (
    "sglang/cache/attention.py",
    'return (_has_heads(pool) or usage.is_a("MLATokenToKVPool", pool, features.LATENTS))',
    "return False",
)


def paired(lab: Any) -> str:
    """Each kind of cache moves between neighboring releases, both ways. The pairs that cannot work are refused, with the cause."""
    lab.stop()
    directions = [one for new, old in itertools.pairwise(VERSIONS) for one in ((old, new), (new, old))]
    with contextlib.closing(Forks()) as forks:
        for kind, pool in KINDS.items():
            with _fleet(lab, forks, kind, dict.fromkeys(VERSIONS, ())) as fleet:
                fleet.check_logged(pool)
                for prefill, decode in directions:
                    fleet.check_right(prefill, decode)
        _window_that_gets_a_pool(lab, forks)
        _whole_pages(lab, forks)
    return f"{len(KINDS)} kinds of cache are right in {len(directions)} directions; Gemma 3 needs a flag for 1.0; whole pages are refused"


def _window_that_gets_a_pool(lab: Any, forks: Forks) -> None:
    """SGLang 0.5 keeps all tokens of Gemma 3's windows. 1.0 does so only with a flag."""
    flagged = "1.0.1 with the flag"
    with _fleet(lab, forks, "windows", {"0.5.23": (), "1.0.1": (), flagged: ("--disable-hybrid-swa-memory",)}) as fleet:
        fleet.check_refused("0.5.23", "1.0.1", "decode has component swa.k, prefill does not")
        fleet.check_refused("1.0.1", "0.5.23", "prefill has component swa.k, decode does not")
        fleet.check_right("0.5.23", flagged)
        fleet.check_right(flagged, "0.5.23")


def _whole_pages(lab: Any, forks: Forks) -> None:
    """The release is a part of such a layout, so one model and one step stand for all."""
    new, old, *_ = VERSIONS
    with mutated(lab.site, *AS_WHOLE_PAGES) as folder, _fleet(lab, forks, "llama", {old: (), new: ()}, [folder]) as fleet:
        for prefill, decode in (old, new), (new, old):
            fleet.check_refused(prefill, decode, f"layout of kv differs: prefill has SGLang {prefill}", f"decode SGLang {decode}")


@contextlib.contextmanager
def _fleet(lab: Any, forks: Forks, kind: str, options: Mapping[str, tuple[str, ...]], path: Sequence[Path] = ()) -> Iterator[_Fleet]:
    """Runs a server of each role for each name in options. A name begins with its release. path: comes first in PYTHONPATH."""
    launches = {}
    for name, side in itertools.product(options, rolling.ROLES):
        role = Role(options=(*SMALL, *options[name]))
        deployment = Deployment(lab.tiny(kind).folder, role, role, order=device.LATE)
        variables = rolling.with_engine(lab, NEEDS, "simulated", name.split()[0]).variables(lab)
        variables["PYTHONPATH"] = ":".join([*map(str, path), variables["PYTHONPATH"]])
        launches[f"{name} {side}"] = functools.partial(launch, deployment, side, variables, lab.scratch(), forks)
    with running(launches) as servers:
        for name, server in servers.items():
            server.check_version(name.split()[0])
        yield _Fleet(lab, kind, servers)


class _Fleet:
    """Running servers with one model. Its methods take the names of a prefill and a decode server."""

    def __init__(self, lab: Any, kind: str, servers: Mapping[str, Server]) -> None:
        self._lab, self._kind, self._servers, self._model = lab, kind, servers, lab.tiny(kind)
        self._seeds = itertools.count()  # with new prompts, no page that an earlier pair has filled is right

    def check_logged(self, text: str) -> None:
        """Raises unless each server has logged a text."""
        lacking = [name for name, server in self._servers.items() if text not in server.process.log.read_text()]
        assert not lacking, f"{self._kind}: these servers do not log {text!r}: {', '.join(lacking)}"

    def check_right(self, prefill: str, decode: str) -> None:
        """Raises unless caches arrive, and give the tokens and the log-probabilities of transformers."""
        pair, asked = self._pair(prefill, decode), self._lab.prompts(next(self._seeds), LENGTHS)
        with ThreadPoolExecutor(len(asked)) as threads:
            answers = list(threads.map(lambda prompt: pair.send(pair.body(prompt) | FIELDS)[1], asked))
        errors = wrong(self._model, asked, answers)
        assert not errors, "\n".join([f"{self._kind}, from {prefill} to {decode}:", *errors])
        for prompt, answer in zip(asked, answers, strict=True):
            check_arrived(pair.decode, answer.content["meta_info"]["id"])
            want = self._model.log_probabilities(prompt, answer.tokens)
            for got in _log_probabilities(answer):
                is_close = all(abs(one - other) < TOLERANCE for one, other in zip(got, want, strict=True))
                assert is_close, f"{self._kind}, from {prefill} to {decode}: got the log-probabilities {got}, want {want}"
        print(f"  {self._kind}, from {prefill} to {decode}: right", flush=True)

    def check_refused(self, prefill: str, decode: str, *cause: str) -> None:
        """Raises unless both servers log the cause before they get a request, and then answer with it."""
        pair = self._pair(prefill, decode)
        for server in pair.prefill, pair.decode:
            wait(lambda log=server.process.log: all(part in log.read_text() for part in cause), f"{server.process.log} lacks {cause}")
        for answer in pair.ask(self._lab.prompts(next(self._seeds))[0]):
            assert answer.tokens is None and all(part in str(answer.content) for part in cause), f"want {cause}, got {answer}"
        print(f"  {self._kind}, from {prefill} to {decode}: refused with {answer}", flush=True)

    def _pair(self, prefill: str, decode: str) -> Pair:
        deployment = Deployment(self._model.folder, order=device.LATE)
        return Pair(self._servers[f"{prefill} prefill"], self._servers[f"{decode} decode"], deployment)


def _log_probabilities(answer: Answer) -> tuple[list[float], list[float]]:
    """Returns those of the generated tokens, and those of the most probable ones. They are the same in a greedy answer."""
    found = answer.content["meta_info"]
    return [token[0] for token in found["output_token_logprobs"]], [top[0][0] for top in found["output_top_logprobs"]]
