"""The setting KVFERRY_TRUST_ROUTER, and the failures that name it. Real nodes word the causes."""

from __future__ import annotations

import functools
from types import SimpleNamespace

import pytest

from conftest import TOKENS
from kvferry import Pages, Prefill, limits
from kvferry.plugin import trust
from kvferry.plugin.drought import Drought
from kvferry.plugin.identity import Inputs
from kvferry.plugin.unsupported import UnsupportedError


def test_the_setting_is_0_or_1():
    assert [trust.is_set(given) for given in ({}, {trust.NAME: ""}, {trust.NAME: "0"}, {trust.NAME: "1"})] == [False, False, False, True]
    with pytest.raises(UnsupportedError, match="KVFERRY_TRUST_ROUTER: got 'true', want 0 or 1"):
        trust.is_set({trust.NAME: "true"})


def refused(pair, parts):
    """Returns decode's room after the nodes have compared two prompts that differ in these parts."""

    def hashed(tokens="", weights="", length="", **others):
        return Inputs(tokens.encode(), **others).hash(SimpleNamespace(identity=weights))

    number = next(pair.numbers)
    pair.prefill.engine.open(number, length=TOKENS + ("length" in parts), hash=hashed(**dict.fromkeys(parts, "x")))
    room = pair.decode.engine.receive(number, Prefill("prefill"), length=TOKENS, pages=[Pages([0])], hash=hashed())
    assert room.wait(30) and room.cause.kind == "prompt-differs"
    return room


@pytest.mark.parametrize(
    ("parts", "named"),
    [
        ("salt", "untrusted trusted hidden"),
        ("salt media", "untrusted trusted hidden"),
        ("media", "untrusted hidden"),
        ("tokens", "hidden"),
        ("tokens salt", "hidden"),
        ("salt weights", ""),
        ("media adapter", ""),
        ("salt length", ""),
    ],
)
def test_only_a_failure_that_the_setting_may_cure_names_it(pair, parts, named):
    cause = refused(pair, parts.split()).cause
    remedies = {
        "untrusted": trust.remedy(cause, is_trusted=False),
        "trusted": trust.remedy(cause, is_trusted=True),
        "hidden": trust.remedy(cause, is_trusted=False, tokens_hide_media=True),
    }
    assert [name for name, remedy in remedies.items() if remedy] == named.split()
    assert all("KVFERRY_TRUST_ROUTER=1" in remedy and "router changes a request" in remedy for remedy in remedies.values() if remedy)


@pytest.mark.parametrize(("part", "advice"), [("salt", trust.NAME), ("weights", "the same weights")])
def test_the_warning_of_a_drought_has_the_remedy(pair, caplog, part, advice):
    drought, room = Drought(remedy=functools.partial(trust.remedy, is_trusted=False)), refused(pair, [part])
    for _ in range(limits.DROUGHT_REQUESTS):
        drought.count(room)
    assert advice in caplog.messages[-1] and (trust.NAME in caplog.text) == (part == "salt")


@pytest.mark.parametrize("tokens_hide_media", [False, True])
@pytest.mark.parametrize("parts", ["tokens", "length", "tokens salt", "weights", "adapter", "salt", "media"])
def test_the_warning_names_the_keys_of_tools_only_if_the_tokens_differ(pair, caplog, parts, tokens_hide_media):
    drought = Drought(remedy=functools.partial(trust.remedy, is_trusted=False, tokens_hide_media=tokens_hide_media))
    room = refused(pair, parts.split())
    for _ in range(limits.DROUGHT_REQUESTS):
        drought.count(room)
    assert ("the router keeps the order of their keys" in caplog.messages[-1]) == parts.startswith(("tokens", "length"))
