"""Texts that a client writes, of any length: none ends an attachment, logs cut them, and hashes take them whole."""

from __future__ import annotations

import ast
import asyncio
import importlib
import logging
import re
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

import kvferry
from conftest import TOKENS, Pair, until
from kvferry import Label, Pages, Prefill, Room, State, limits
from kvferry.client import encoding
from kvferry.plugin import weights
from kvferry.plugin.identity import Inputs
from kvferry.plugin.weights import Weights
from kvferry.printable import brief, brief_id
from kvferry.room import NO_LABEL
from kvferry.vllm import params, refusals
from kvferry.vllm.calls import Receive
from kvferry.vllm.stats import Numbers
from kvferry.vllm.worker.decode import Receiver
from test_vllm_rooms import PROMPT, TARGET
from test_vllm_scheduler import SETUP, WEIGHTS, Server

MOST = 256
FRAME = 10 << 20  # more bytes than a node takes in one message
TEXTS = {
    "one word": "h" * FRAME,
    "words": "h " * (FRAME // 2),
    "four bytes each": "\U0001f600" * (FRAME // 4),
    "lone surrogates": "\ud800" * (FRAME // 2),
    "line ends": "h\n" * (FRAME // 2),
}
NAMES = "instance", "address", "contact"
log = logging.getLogger("kvferry")


@pytest.fixture(params=TEXTS)
def text(request: pytest.FixtureRequest) -> str:
    return TEXTS[request.param]


def is_cut(shown: str) -> bool:
    """Reports whether a line is printable, and has no more of any of TEXTS than the limit."""
    runs = re.findall(r"(?:h |h\\n|h|\U0001f600|\\ud800|\?)+", shown)
    return shown.isprintable() and all(len(run) <= MOST for run in runs)


def receive(pair: Pair, prefill: Prefill, page: int = 3, label: Label = NO_LABEL) -> Room:
    return pair.decode.engine.receive(next(pair.numbers), prefill, length=TOKENS, pages=[Pages([page])], hash=b"h", label=label)


def completes(pair: Pair, room: Room) -> bool:
    sent = pair.prefill.engine.open(room.number, length=TOKENS, hash=b"h")
    pair.prefill.engine.chunk(sent, TOKENS, [Pages([7])], last=True, value=b"123")
    return room.wait(30) and sent.wait(30) and room.state is State.COMPLETE


@pytest.mark.parametrize("field", NAMES)
def test_a_name_that_no_server_can_have_counts_as_absent_in_each_call(pair: Pair, field: str, text: str) -> None:
    prefill, decode = Prefill(**{field: f"{text}:8998"}), pair.decode.engine
    room = receive(pair, prefill)
    decode.expect(next(pair.numbers), prefill, limit=1)
    declined = pair.prefill.engine.open(next(pair.numbers), length=TOKENS, hash=b"h")
    decode.decline(declined.number, prefill, "no")
    assert completes(pair, room), room
    assert declined.wait(30) and declined.cause is not None and declined.cause.text == "no"


@pytest.mark.parametrize("field", NAMES)
def test_a_name_is_sent_whole_or_not_at_all(field: str) -> None:
    def sent(name: str) -> str:
        return getattr(encoding.expect(1, Prefill(**{field: name}), 1).expect.prefill, field)

    longest = f"[{'a' * 254}]:30000"
    assert [sent(name) for name in (longest, "é:1")] == [longest, "é:1"]
    assert [sent(name) for name in (longest + "0", "é" * 200, "a\ud800:1")] == ["", "", ""]


def test_no_label_or_reason_ends_an_attachment(pair: Pair, text: str) -> None:
    other, aborted = receive(pair, Prefill()), receive(pair, Prefill(), 4, Label(text, text))
    pair.decode.engine.abort(aborted, text)
    pair.decode.engine.decline(next(pair.numbers), Prefill(), text)
    assert aborted.wait(30) and aborted.cause is not None and aborted.cause.kind == "aborted"
    assert completes(pair, other), other


@pytest.fixture
def sglang_refusals(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    monkeypatch.setitem(sys.modules, "sglang.srt.disaggregation.utils", SimpleNamespace(FAKE_BOOTSTRAP_HOST="fake"))
    yield importlib.import_module("kvferry.sglang.refusals")
    del sys.modules["kvferry.sglang.refusals"], vars(sys.modules["kvferry.sglang"])["refusals"]


def vllm_refusal(message: str) -> str:
    """Returns the reason that vLLM's scheduler reads when its HTTP process has refused a request."""
    client = mock.AsyncMock()

    async def refuse() -> None:
        refusals.Half(1, "decode", {"do_remote_prefill": True, "remote_request_id": "r"}, client, None).refuse(400, message)
        await asyncio.sleep(0)

    asyncio.run(refuse())
    wish = params.read(client.notify_kv_transfer_request_rejected.call_args.args[1])
    assert wish is not None
    return wish.refusal


def test_the_nodes_logs_cut_the_ids_addresses_and_refusals_of_both_plugins(own_pair: Pair, sglang_refusals: Any) -> None:
    pair, reasons = own_pair, []
    for text in TEXTS.values():
        reasons += [vllm_refusal(text), *(sglang_refusals.Refusal(1, "p", 1, status, text).text("decode") for status in (400, None))]
    forged = params.read({"do_remote_decode": True, params.REFUSAL: "h" * params.ID_CHARACTERS})
    assert forged is not None and all(map(is_cut, [*reasons, forged.refusal]))
    for reason in reasons:
        sent = pair.prefill.engine.open(number := next(pair.numbers), length=TOKENS, label=Label(TEXTS["words"]))
        pair.decode.engine.decline(number, Prefill(address=TEXTS["one word"] + ":1"), reason)
        assert sent.wait(30) and sent.cause is not None and sent.cause.text.startswith(reason[:100])
    until(lambda: pair.nodes[0].log.read_text().count("room failed") >= len(reasons))
    for node in pair.nodes:
        lines = node.log.read_text().replace("\\\\", "\\").replace("\t", " ").splitlines()  # a node escapes our escapes
        assert all(map(is_cut, lines))


def test_a_text_up_to_the_limit_stays_whole_and_an_id_keeps_its_end() -> None:
    whole = "é" * MOST
    assert brief(whole) == brief_id(whole) == whole
    assert (brief(f"a{whole}z"), brief_id(f"a{whole}z")) == (f"a{whole[4:]}...", f"...{whole[4:]}z")


def test_the_log_cuts_long_words_and_tracebacks_but_not_its_own_sentences(caplog: pytest.LogCaptureFixture) -> None:
    log.warning("%s", sentence := "a long piece of advice " * 40)
    log.warning("room %s has failed at %s", 10**4000, "h" * 300)
    log.error("failed", exc_info=KeyError(TEXTS["words"]))
    assert caplog.messages[0] == sentence and len(caplog.messages[1]) < 3 * MOST
    assert "KeyError" in caplog.text and max(map(len, caplog.records[2].exc_text.splitlines())) == 2 * MOST
    log.error("failed", exc_info=RuntimeError(advice := "what a driver says " * 20))
    assert advice in caplog.text


def test_a_version_of_the_weights_is_cut(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level("INFO", "kvferry"):
        Weights("files", TEXTS["words"]).log()
    assert len(caplog.messages[0]) < 2 * MOST


def test_a_cause_cuts_a_room_number(pair: Pair, text: str) -> None:
    numbers: list[Any] = [10**4000, text]
    for number in numbers:
        cause = str(pair.prefill.engine.open(number, length=TOKENS).cause)
        assert "bad-call" in cause and len(cause) < 2 * MOST


def test_vllms_plugin_cuts_ids_errors_and_adapters(text: str, caplog: pytest.LogCaptureFixture) -> None:
    Server().new(text, 8, {"do_remote_prefill": text})
    weights.of_adapter(text[: limits.PATH_BYTES])
    engine, tables = mock.Mock(), mock.Mock(**{"of.side_effect": KeyError(text)})
    receiver = Receiver(engine, tables, Numbers(), SETUP, is_first=True)
    receiver.receive(Receive(text, 1, Prefill(), PROMPT, 0, TARGET))
    assert receiver.finished() == ({text}, {text})
    assert len(caplog.messages) == 4 and all(map(is_cut, [*caplog.text.splitlines(), engine.decline.call_args.args[2]]))


def test_each_line_of_a_plugin_that_names_a_request_cuts_its_id() -> None:
    """This covers the lines that only a real engine reaches."""
    found = 0
    for path in Path(kvferry.__file__).parent.rglob("*.py"):
        for call in ast.walk(ast.parse(path.read_text())):
            if isinstance(call, ast.Call) and ast.unparse(call.func).startswith("log.") and call.args:
                before, names, _ = ast.unparse(call.args[0]).partition("request %s")
                if names:
                    found += 1
                    assert ast.unparse(call.args[1 + before.count("%")]).startswith("brief_id("), f"{path}:{call.lineno}"
    assert found


@pytest.mark.parametrize("field", ["adapter", "salt", "media"])
def test_a_hash_takes_a_text_whole(field: str, text: str) -> None:
    half = text[: 4 * MOST]
    given = [f"{half}{middle}{half}" for middle in ("a", "?", "\ud800", "\ud801")]
    assert len({replace(Inputs(b""), **{field: one}).hash(WEIGHTS) for one in given}) == len(given)
