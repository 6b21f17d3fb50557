"""Tests KVFERRY_TRUST_ROUTER with imitations of routers that give each server another form of a request.

Each safeguard has a control: servers without it must answer the same request with status 200 and wrong tokens.
"""

from __future__ import annotations

import contextlib
import itertools
import secrets
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from http import HTTPStatus
from pathlib import Path

from .. import rolling, routed_models, vision
from ..device.mutants import Mutant, mutated
from ..requests import Answer
from . import media, pauses, released
from .deployments import ask_all
from .forms import FLAT, WIDE, Form, Picture
from .lab import Lab
from .servers import CACHING, Deployment, Pair, Role, Server, gpu_environment, several
from .traffic import check_arrived, check_free

NAME = "KVFERRY_TRUST_ROUTER"
TRUSTING = {NAME: "1"}
ROLES = "prefill", "decode"
# The tokens of a retracted request that are compared. The pause comes long before their end.
RETRACTED_TOKENS = 300

WITHOUT_SHIFT = Mutant("the shift", "sglang/prompt.py", "trust.SALT, _positions(request))", "trust.SALT)")
# With prefill's shift, a decode that has another grid answers rightly.
WITH_OWN_SHIFT = Mutant("prefill's shift", "sglang/shift.py", "if row[cells.HAS_SHIFT] and", "if False and")
WITHOUT_ISOLATION = Mutant("the isolation", "sglang/media.py", "if trusts_router or (", "if (")
# A retracted request is then handled as without the setting.
WITHOUT_OBSTACLE = Mutant(
    "never computing again", "sglang/hooks.py", "kv_manager.trusts_router", "kv_manager.trusts_router and not (side and side.retracted)"
)
WITHOUT_ATTENTION = Mutant("bidir_prefix_len", "sglang/prompt.py", "embeddings, *_attention(request))", "embeddings)")


@dataclass(frozen=True)
class Outcome:
    """Decode's answer to a request that needs a safeguard."""

    answer: Answer
    right: list[int]  # the tokens with which one server's answer begins
    refusal: str = ""  # words of the failure with the safeguard; "": the request is served

    def check_safe(self, servers: Pair) -> None:
        """Raises unless the request has the stated result."""
        if self.refusal:
            _check_refused(self.answer, self.refusal)
        else:
            _check_right(servers, self.answer, self.right)

    def check_wrong(self, lacking: Mutant) -> None:
        """Raises unless the request is answered with wrong tokens."""
        got = self.answer.tokens
        assert got and got[: len(self.right)] != self.right, f"without {lacking.name}: got {self.answer}, want other than {self.right}"


def served(lab: Lab) -> str:
    """With the setting on both servers, changed requests get the right tokens or fail."""
    deployment = _deployment(lab, lab.environment() | TRUSTING)
    servers, model = lab.pair(deployment), deployment.model
    for seed in (1, 2, 1):
        usual, flat = Picture(model, seed), Picture(model, seed, FLAT)
        _check_right(servers, _send(servers, usual.whole(), usual.whole()), usual.answer())
        _check_right(servers, _send(servers, usual.embeddings(), usual.grid()), usual.answer())
        _check_right(servers, _send(servers, flat.whole(), flat.tokens()), flat.answer())
    prompt, other = lab.prompts(seed=1, lengths=[40, 40])
    text: Form = {"input_ids": prompt}
    for field in ("cache_salt", "extra_key"):
        for halves in itertools.permutations([text, text | {field: "tenant"}]):
            _check_right(servers, _send(servers, *halves), lab.oracle(model).answer(prompt))
    _check_refused(_send(servers, text, {"input_ids": other}), "the tokens differ")
    _check_refused(_send(servers, text, {"input_ids": prompt[1:]}), "[prompt-differs]")
    for outcome in itertools.chain(_shifted(servers, model), _after_another_image(servers, model), _retracted(servers, model)):
        outcome.check_safe(servers)
    check_free(servers)
    warnings = [
        server.process.log.read_text().count("no request uses decode's prefix cache") for server in (servers.prefill, servers.decode)
    ]
    assert warnings == [0, 1], f"got {warnings} warnings of the prefix cache, want one at decode"
    return "grids, tokens alone and unlike salts are served; other tokens, another shift and a retracted request fail"


def control(lab: Lab) -> str:
    """The requests that need a safeguard get wrong tokens without it."""
    cases = {WITHOUT_SHIFT: _shifted, WITHOUT_ISOLATION: _after_another_image, WITHOUT_OBSTACLE: _retracted}
    with _without(lab, [*cases, WITH_OWN_SHIFT], lab.environment()) as variables:
        deployment = _deployment(lab, variables | TRUSTING)
        servers = lab.pair(deployment)
        for lacking, case in cases.items():
            for outcome in case(servers, deployment.model):
                outcome.check_wrong(lacking)
        lab.stop()
    return f"wrong tokens without {', '.join(lacking.name for lacking in cases)}"


def rollout(lab: Lab) -> str:
    """Servers without the setting, of this source and of the last release, work with each other and with servers that have it."""
    variables = lab.environment() | lab.shared_key()
    deployment = _deployment(lab, variables | TRUSTING)
    path = released.path(lab, variables["PYTHONPATH"])
    others = _deployment(lab, variables), _deployment(lab, variables | {"PYTHONPATH": path})
    trusting, model = lab.pair(deployment), deployment.model
    picture, flat = Picture(model, 3), Picture(model, 3, FLAT)
    with several(list(itertools.product(others, ROLES)), variables, lab.scratch()) as started:
        plain, old = Pair(started[0], started[1], deployment), Pair(started[2], started[3], deployment)
        for first, second in itertools.product([trusting, plain, old], repeat=2):
            servers = Pair(first.prefill, second.decode, deployment)
            _check_text(lab, servers, model)
            for salt in ({}, {"cache_salt": "tenant"}):
                answer = _send(servers, picture.whole() | salt, picture.whole() | salt)
                if (first is trusting) == (second is trusting):
                    _check_right(servers, answer, picture.answer())
                else:
                    _check_refused(answer, f"{NAME}=1")
        for servers in (plain, Pair(trusting.prefill, plain.decode, deployment)):
            _check_refused(_send(servers, flat.whole(), flat.tokens()), f"set {NAME}=1 on both")
        _check_refused(_send(plain, picture.embeddings(), picture.grid()), f"set {NAME}=1 on both")
        answer = _send(Pair(plain.prefill, trusting.decode, deployment), flat.whole(), flat.tokens())
        assert answer.status >= HTTPStatus.BAD_REQUEST, f"with the setting at decode alone: got {answer}, want a failure"
    return f"text and salts move between all servers, also of {rolling.RELEASE}; images move unless only one server has the setting"


def text_only(lab: Lab) -> str:
    """An image fails if prefill has dropped its encoder, also if decode gets only the tokens. Text is served."""
    model = routed_models.qwen3(lab.scratch() / "vision").folder
    seeing = replace(media.ROLE, options=(*media.ROLE.options, "--context-length", "1024"))
    ways = [("--json-model-override-args", '{"language_model_only": true}')]
    if not lab.release.version.startswith("0."):
        ways.append(("--disable-multimodal",))
    picture, served = Picture(model, 1), []
    expanded = picture.whole() | picture.tokens() | {"text": None}
    for flags in ways:
        lacking = replace(seeing, options=(*seeing.options, *flags))
        servers = lab.pair(Deployment(model, lacking, seeing, environment=lab.patched() | TRUSTING))
        for at_prefill, order in itertools.product([expanded, picture.whole()], [1, -1]):
            halves = [(servers.prefill, at_prefill), (servers.decode, picture.tokens())]
            for answer in _send_in_turn(servers, halves[::order]):
                _check_refused(answer, "without --disable-multimodal or language_model_only")
                assert answer.status == HTTPStatus.BAD_REQUEST, f"a router must not count this against the server: {answer}"
        served.append(f"with {flags[0]}, {ask_all(lab, servers, model)}")
    return "; ".join(served)


def bidirectional(lab: Lab) -> str:
    """A request fails if only one server gets its bidir_prefix_len, which needs Triton's attention and so the simulated GPU."""
    if lab.release.version.startswith("0."):
        return "this version has no bidir_prefix_len"
    deployment = replace(lab.usual(), prefill=Role(page_tokens=1), decode=Role(page_tokens=1, options=(CACHING,)), environment=TRUSTING)
    (prompt,) = lab.prompts(seed=1, lengths=[20])
    causal: Form = {"input_ids": prompt}
    both_ways = causal | {"bidir_prefix_len": 12}
    servers = lab.pair(deployment)
    _check_right(servers, _send(servers, causal, causal), lab.oracle(deployment.model).answer(prompt))
    right = _send(servers, both_ways, both_ways | {"cache_salt": "tenant"}).tokens
    assert right, "a request with bidir_prefix_len at both servers is not served"
    for halves in itertools.permutations([causal, both_ways, causal | {"bidir_prefix_len": 5}], 2):
        _check_refused(_send(servers, *halves), "the tokens differ")
    assert deployment.order is not None
    with _without(lab, [WITHOUT_ATTENTION], gpu_environment(lab.environment(), deployment.order)) as variables:
        servers = lab.pair(replace(deployment, environment=TRUSTING | {"PYTHONPATH": variables["PYTHONPATH"]}))
        Outcome(_send(servers, causal, both_ways), right).check_wrong(WITHOUT_ATTENTION)
        lab.stop()
    return "an unlike bidir_prefix_len is refused, and gives wrong tokens if it is not compared"


def _shifted(servers: Pair, model: Path) -> Iterator[Outcome]:
    """Decode gets only the tokens of an image that shifts positions, or another grid of as many tokens."""
    picture = Picture(model, 4)
    for at_decode in (picture.tokens(), Picture(model, 4, WIDE).grid()):
        yield Outcome(_send(servers, picture.whole(), at_decode), picture.answer(), "the media differ")


def _after_another_image(servers: Pair, model: Path) -> Iterator[Outcome]:
    """A request follows one that was equal at decode, but had another image at prefill."""
    first, second = Picture(model, 5), Picture(model, 6)
    _check_right(servers, _send(servers, first.whole(), second.whole()), first.answer())
    yield Outcome(_send(servers, second.whole(), second.whole()), second.answer())
    first, second = Picture(model, 5, FLAT), Picture(model, 6, FLAT)
    _check_right(servers, _send(servers, first.whole(), first.tokens() | {"cache_salt": "a"}), first.answer())
    yield Outcome(_send(servers, second.whole(), second.tokens() | {"cache_salt": "a"}), second.answer())


def _retracted(servers: Pair, model: Path) -> Iterator[Outcome]:
    """A pause drops the cache of a request whose image only prefill got."""
    picture, name = Picture(model, 7, FLAT), f"paused-{secrets.token_hex(4)}"
    fields: Form = {"rid": name, "cache_salt": name, "sampling_params": servers.sampling | {"max_new_tokens": pauses.TOKENS}}
    with ThreadPoolExecutor(1) as thread:
        answer = thread.submit(_send, servers, picture.whole() | fields, picture.tokens() | fields)
        pauses.pause(servers, {name: answer}, 1, lambda: None)
    yield Outcome(answer.result(), picture.answer(RETRACTED_TOKENS), f"cannot go on: with {NAME}=1")


def _check_text(lab: Lab, servers: Pair, model: Path) -> None:
    (prompt,) = lab.prompts(seed=2, lengths=[40])
    for fields in ({}, {"cache_salt": "tenant"}, {"extra_key": "tenant"}):
        text: Form = {"input_ids": prompt, **fields}
        _check_right(servers, _send(servers, text, text), lab.oracle(model).answer(prompt))


def _deployment(lab: Lab, variables: Mapping[str, str]) -> Deployment:
    """Returns servers for images. Decode has a prefix cache. variables: those of `Lab.environment`, with changes."""
    model = lab.folder / "trusted-vision"
    role = replace(lab.usual().prefill, options=media.ROLE.options)
    decode = replace(role, options=(*role.options, CACHING))
    environment = lab.patched(variables) | {"ENGINES_PROCESSED_ITEMS": "1"}
    return Deployment(model if model.exists() else vision.make(model), role, decode, environment=environment)


@contextlib.contextmanager
def _without(lab: Lab, safeguards: Sequence[Mutant], variables: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Yields variables with which servers lack the safeguards."""
    with contextlib.ExitStack() as stack:
        site = lab.site
        for one in safeguards:
            site = stack.enter_context(mutated(site, one.file, one.old, one.new))
        yield {**variables, "PYTHONPATH": f"{site}:{variables['PYTHONPATH']}"}


def _send(servers: Pair, at_prefill: Form, at_decode: Form) -> Answer:
    """Sends each server its form of one request, and returns decode's answer."""
    body = servers.body([])
    with ThreadPoolExecutor(1) as thread:
        thread.submit(servers.prefill.generate, body | at_prefill, servers.patience)
        return servers.decode.generate(body | at_decode, servers.patience)


def _send_in_turn(servers: Pair, halves: Sequence[tuple[Server, Form]]) -> list[Answer]:
    """Sends each server its form of one request, a second apart, and returns both answers."""
    body, answers = servers.body([]), []
    with ThreadPoolExecutor(len(halves)) as threads:
        for server, form in halves:
            answers.append(threads.submit(server.generate, body | form, servers.patience))
            time.sleep(1)
    return [answer.result() for answer in answers]


def _check_right(servers: Pair, answer: Answer, want: list[int]) -> None:
    assert answer.tokens == want, f"want {want}, got {answer}"
    check_arrived(servers.decode, answer.content["meta_info"]["id"])


def _check_refused(answer: Answer, words: str) -> None:
    """Raises unless a request has failed with these words. It may name the setting only if they do."""
    text = str(answer.content)
    assert answer.status >= HTTPStatus.BAD_REQUEST and words in text, f"want a failure with {words!r}, got {answer}"
    assert NAME in words or NAME not in text, f"the setting neither cures nor causes this failure: {answer}"
