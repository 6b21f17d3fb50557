"""Real servers with sealed tokens: decode answers each request as it does alone, whatever happens to the request or to the field."""

from __future__ import annotations

import base64
import collections
import functools
import json
import random
import secrets
import shutil
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from pathlib import Path
from typing import Any

from .. import gateways
from ..requests import Answer, post
from . import conversations, families, forks, llava, routers, updates
from .conversations import PROSE, TOOLS
from .lab import Lab
from .servers import KVFERRY, ROLES, Pair, Role, Server
from .traffic import COUNTED_S

CHAT, COMPLETIONS, RESPONSES, MESSAGES = "/v1/chat/completions", "/v1/completions", "/v1/responses", "/v1/messages"
FIELD = "remote_tokens"
CHARACTERS = 4000
# Decode's --max-model-len. Prefill takes twice as much.
LONGEST = 6000
# More than the second within which servers follow their key file.
ROTATION_S = 3
# It has few tokens for its characters, so a prompt of it suits small servers.
LONG_WORDS = "responsibilities characteristics " * 130

_OPTIONS = "--max-model-len", str(LONGEST), "--max-num-batched-tokens", "2048", *conversations.WITH_TOOLS
# The fields of an answer that have names, times, rounded numbers or the use of caches.
_INCIDENTAL = frozenset({
    "id", "item_id", "created", "created_at", "completed_at", "cache_salt", "kv_transfer_params", "logprob", "rank",
    "cached_tokens_per_turn", "input_tokens_details", "prompt_tokens_details", "cache_read_input_tokens", "cache_creation_input_tokens",
})  # fmt: skip
_chance = random.Random(1)


@dataclass(frozen=True)
class Case:
    """A request, and what decode must do with it."""

    name: str
    body: Mapping[str, Any]
    outcome: str | None = "taken"  # None: decode counts no prompt
    route: str = CHAT
    caches: int = 1
    at_decode: Mapping[str, Any] = field(default_factory=dict)  # the fields that differ there
    tamper: Callable[[str], object] | None = None  # returns the field that decode gets
    status: int = HTTPStatus.OK


def chat(characters: int = CHARACTERS, **fields: object) -> dict[str, Any]:
    """Returns a new conversation with several rounds of tools. Its answer has the prompt's tokens."""
    return conversations.chat(characters, _chance) | {"return_token_ids": True} | fields


def text() -> str:
    """Returns a new prompt that is long enough."""
    return f"{_chance.random()} " + " ".join(_chance.sample(PROSE, 40))[: CHARACTERS + 500]


def _user(content: object, **fields: object) -> dict[str, Any]:
    return {"messages": [{"role": "user", "content": content}], **fields}


def _routes() -> Iterator[Case]:
    yield Case("a chat", chat())
    yield Case("a stream", chat(stream=True))
    yield Case(
        "marks and other scripts",
        _user([{"type": "text", "text": text() + " 漢字 🙂 é \x00 <|im_end|> </think> <\uff5cUser\uff5c>"}], return_token_ids=True),
    )
    yield Case("a completion", {"prompt": text(), "return_token_ids": True}, route=COMPLETIONS)
    yield Case("responses", {"input": text(), "store": False}, route=RESPONSES)
    yield Case("messages", _user(text()), route=MESSAGES)


def _options() -> Iterator[Case]:
    yield Case("a schema", chat(response_format={"type": "json_object"}, tool_choice="none"))
    yield Case("a required tool", chat(tool_choice="required"))
    yield Case("two samples", chat(n=2, temperature=1, top_k=1))
    yield Case("a salt", chat(cache_salt="tenant"))
    yield Case("an adapter", chat(model="a"))
    yield Case("the prompt's text", chat(return_prompt_text=True))
    yield Case("a template's argument", chat(chat_template_kwargs={"persona": "You are terse."}))
    yield Case("a list of prompts", {"prompt": [text() + LONG_WORDS, text()], "return_token_ids": True}, route=COMPLETIONS)
    yield Case("the prompt's scores", {"prompt": LONG_WORDS, "prompt_logprobs": 0}, route=COMPLETIONS, caches=0)
    yield Case("echo", {"prompt": text(), "echo": True}, "unsupported", COMPLETIONS)
    yield Case("truncated", chat(truncate_prompt_tokens=1000), "unsupported")
    yield Case("token IDs", {"prompt": list(range(100, 2100))}, None, COMPLETIONS)
    yield Case("a short prompt", _user(PROSE[0]), "short")
    image = llava.body("red")["messages"][0]["content"]  # type: ignore[index]
    yield Case("an image", _user([*image, {"type": "text", "text": text()}], return_token_ids=True), "media")
    history = chat()["messages"]
    for number in range(3):
        history = [*history, *conversations.turn(_chance)]
        yield Case(f"the turn {number} of one conversation", chat(messages=history))


def _changed_requests() -> Iterator[Case]:
    yield Case("truncated at decode", chat(), "unsupported", caches=0, at_decode={"truncate_prompt_tokens": 1000})
    yield Case("too long for decode", _user("1 2 3 " * (LONGEST // 2)), "unsupported", caches=0, status=HTTPStatus.BAD_REQUEST)
    yield Case("reordered tools", chat(), "mismatch", caches=0, at_decode={"tools": TOOLS[::-1]})
    words = text()
    yield Case("one other letter", _user(words + " cat", return_token_ids=True), "mismatch", caches=0, at_decode=_user(words + " cut"))
    yield Case("another request's answer", chat(), "mismatch", caches=0, at_decode=chat())
    yield Case("a template with the time", chat(chat_template_kwargs={"dated": True}), "mismatch", caches=0)


def _changed_fields(another: str) -> Iterator[Case]:
    def flipped(at: int) -> Callable[[str], str]:
        return lambda sealed: sealed[:at] + "AB"[sealed[at] == "A"] + sealed[at + 1 :]

    yield Case("another request's field", chat(), "mismatch", tamper=lambda _: another)
    yield Case("a changed seal", chat(), "mismatch", tamper=flipped(3))
    yield Case("a changed token", chat(), "mismatch", tamper=flipped(500))
    yield Case("a cut field", chat(), "mismatch", tamper=lambda sealed: sealed[:-400])
    yield Case("a field of null", chat(), "not-sent", tamper=lambda _: None)
    for junk in 7, [1, 2], {"a": 1}, "", "é\ud800", "0" * 3_000_000:
        yield Case(f"the field {ascii(junk)[:12]}", chat(), "mismatch", tamper=lambda _, junk=junk: junk)


def _padded(size: int, outcome: str) -> Case:
    """Returns a case whose body has about this size. The template trims the padding."""
    body = _user(text(), return_token_ids=True)
    body["messages"][0]["content"] += " " * (size - len(json.dumps(body)))
    return Case(f"a body of {size} bytes", body, outcome)


class _Run:
    """Sends cases, and notes the fields and the failures."""

    def __init__(self) -> None:
        self.fields: list[str] = []
        self.failures: list[str] = []
        self.cases = 0

    def send(self, servers: Pair, *cases: Case, router: Callable[[Mapping[str, Any]], Answer] | None = None) -> None:
        """router: takes the place of the requests to both servers."""
        for case in cases:
            self.cases += 1
            try:
                self._check(servers, case, router)
            except AssertionError as error:
                self.failures.append(f"{servers.decode.process.name}, {case.name}")
                print(f"  {self.failures[-1]}: {str(error)[:1500]}", flush=True)
                servers.decode.check_alive()

    def _check(self, servers: Pair, case: Case, router: Callable[[Mapping[str, Any]], Answer] | None) -> None:
        decode, limit = servers.decode, "max_output_tokens" if case.route == RESPONSES else "max_tokens"
        body = {"model": "m", "temperature": 0, limit: 8} | dict(case.body)
        own, before, loaded = body | dict(case.at_decode), outcomes(decode), decode.loaded()
        if router:
            got = router(body)
        else:
            params = self._prefill(servers.prefill, case.route, body | {limit: 1, "stream": False})
            params |= {FIELD: case.tamper(params[FIELD])} if case.tamper else {}
            got = post(decode.url + case.route, own | {"kv_transfer_params": params})
        want = post(decode.url + case.route, own | {"cache_salt": str(uuid.uuid4())})
        assert got.status == want.status == case.status, f"got {got}; alone {want}"
        assert _gist(got) == _gist(want), f"got {str(_gist(got))[-600:]}; alone {str(_gist(want))[-600:]}"
        counted = list((outcomes(decode) - before).elements())
        assert counted == [case.outcome] * bool(case.outcome), f"got the outcomes {counted}, want {case.outcome}"
        until = time.monotonic() + COUNTED_S
        while (caches := decode.loaded() - loaded) != case.caches:
            assert time.monotonic() < until and caches < case.caches, f"got {caches} caches, want {case.caches}"
            time.sleep(0.05)

    def _prefill(self, server: Server, route: str, body: Mapping[str, Any]) -> dict[str, Any]:
        params: dict[str, Any] = server.command(route, {**body, "kv_transfer_params": routers.TO_PREFILL})["kv_transfer_params"]
        self.fields += [params[FIELD]] if FIELD in params else []
        return params


def outcomes(decode: Server) -> collections.Counter[str]:
    """Returns how decode has got the tokens of its prompts."""
    return decode.counts("vllm:kvferry_prompts_total", "outcome")


def _gist(answer: Answer) -> object:
    """Returns all that an answer says. A stream may be cut into parts in any way."""
    if not isinstance(answer.content, str):
        return _essential(answer.content)
    parts = [json.loads(line.removeprefix("data: ")) for line in answer.content.splitlines() if line.startswith("data: {")]
    return parts[0]["prompt_token_ids"], [token for part in parts for one in part["choices"] for token in one.get("token_ids") or ()]


def _essential(value: object) -> object:
    if isinstance(value, dict):
        return {name: _essential(one) for name, one in value.items() if name not in _INCIDENTAL}
    return [_essential(one) for one in value] if isinstance(value, list) else value


def served(lab: Lab) -> str:
    """Each kind of request has decode's own answer, the right outcome in the metric, and its cache. No log has the field."""
    key, run = lab.shared_key(), _Run()
    with forks.running(lab, _with_images(lab, key) | _in_fips_mode(lab) | _with_encoder(lab)) as servers:
        pair = Pair(servers["prefill"], servers["decode"])
        run.send(pair, *_routes(), *_options(), *_changed_requests())
        run.send(pair, *_changed_fields(run.fields[0]))
        run.send(pair, _padded(1_000_000, "taken"), _padded(1_040_000, "not-sent"), _padded(1_100_000, "taken"))
        run.send(replace(pair, decode=servers["unlike decode"]), Case("another tokenizer", chat(), "mismatch", caches=0))
        run.send(replace(pair, decode=servers["twofold decode"]), *_routes(), *_routes())
        run.send(Pair(servers["fips prefill"], servers["fips decode"]), *_routes(), _padded(1_040_000, "taken"))
        run.send(Pair(servers["encoder prefill"], servers["encoder decode"]), *_routes())
        _behind_routers(lab, run, pair)
        _rotate(run, pair, Path(key["KVFERRY_GOSSIP_KEY_FILE"]))
        assert "do_remote_prefill" in pair.decode.log(), "decode does not log the parameters of requests, so this check shows nothing"
        logs = "".join(server.log() for server in servers.values())
        assert FIELD not in logs and not any(sealed[:40] in logs for sealed in run.fields), "a log has the field"
        assert not run.failures, f"these cases have failed: {'; '.join(run.failures)}"
        taken = sum(outcomes(server)["taken"] for server in servers.values())
    return f"{run.cases} answers equal decode's own, {taken} of them with prefill's tokens"


def _with_images(lab: Lab, key: Mapping[str, str]) -> dict[str, Role]:
    """Returns a prefill server with three decode servers. They take images and an adapter."""
    model, adapter, template = llava.make(lab.scratch(), max_position_embeddings=2 * LONGEST), lab.scratch(), lab.scratch() / "chat.jinja"
    updates.write_adapter(adapter, model, seed=1)
    template.write_text(conversations.TEMPLATE)
    unlike = shutil.copytree(model, lab.scratch() / "model")
    families.change_vocabulary(unlike)
    options = *_OPTIONS, *updates.WITH_ADAPTERS, "--lora-modules", f"a={adapter}", "--chat-template", str(template)
    role = Role(model, options=(*options, "--enable-log-requests", "--skip-mm-profiling"), environment={**key, "TZ": "UTC"})
    return {
        "prefill": replace(role, options=(*role.options, "--max-model-len", str(2 * LONGEST))),
        "decode": replace(role, environment={**key, "TZ": "JST-9"}),
        "unlike decode": replace(role, model=unlike),
        "twofold decode": replace(role, options=(*role.options, "--api-server-count", "2")),
    }


def _in_fips_mode(lab: Lab) -> dict[str, Role]:
    """Returns servers with their nodes' own key. They have a sliding window and a reasoning parser, and run inside MultiConnector."""
    families.make("plain", model := lab.scratch() / "model")
    families.add_weights(model, "mistral", sliding_window=512)
    fips = {forks.PRELUDE: str(Path(__file__).with_name("fips_site") / "sitecustomize.py"), "GODEBUG": "fips140=on"}
    variables = fips | {"TMPDIR": str(lab.scratch()), "KVFERRY_SEND_TOKENS": "1"}
    role = Role(model, options=(*_OPTIONS, "--reasoning-parser", "granite"), environment=variables)
    inner = {side: {"connectors": [KVFERRY | {"kv_role": kind}]} for side, kind in ROLES.items()}
    outer = {"kv_connector": "MultiConnector", "kv_load_failure_policy": "recompute"}
    return {f"fips {side}": replace(role, connector=outer | {"kv_connector_extra_config": inner[side]}) for side in ROLES}


def _with_encoder(lab: Lab) -> dict[str, Role]:
    """Returns servers whose renderer encodes messages by itself."""
    families.make("deepseek_v41", model := lab.scratch() / "model")
    options = *_OPTIONS, "--tokenizer-mode", "deepseek_v41"
    role = Role(families.add_weights(model), options=options, environment={"TMPDIR": str(lab.scratch())})
    return {f"encoder {side}": role for side in ROLES}


def _behind_routers(lab: Lab, run: _Run, servers: Pair) -> None:
    with routers.before([servers.prefill], [servers.decode], lab.environment(), lab.scratch(), "--kv-connector", "nixl") as url:
        cases = Case("vllm-router", chat()), Case("a stream of vllm-router", chat(stream=True))
        run.send(servers, *cases, router=functools.partial(post, url + CHAT))
    with gateways.sidecar(lab, "nixlv2", servers.decode.port) as url:
        cases = Case("llm-d", chat()), Case("a stream of llm-d", chat(stream=True))
        run.send(servers, *cases, router=functools.partial(post, url + CHAT, headers=gateways.prefiller(servers.prefill.port)))


def _rotate(run: _Run, servers: Pair, file: Path) -> None:
    """Follows the manual's steps. Each request is sealed before a step, and opened after it."""
    old, new = file.read_text(), base64.b64encode(secrets.token_bytes(32)).decode()

    def step(*keys: str) -> Callable[[str], str]:
        def take(sealed: str) -> str:
            file.write_text("\n".join(keys))
            time.sleep(ROTATION_S)
            return sealed

        return take

    steps = {"a second key": step(old, new), "the new key first": step(new, old), "the new key alone": step(new)}
    run.send(servers, *(Case(name, chat(), tamper=take) for name, take in steps.items()))
    run.send(servers, Case("a key that has been deleted", chat(), "mismatch", tamper=step(old)))
