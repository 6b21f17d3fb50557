"""The guard around the updates of the weights that the SGLang plug-in does not follow."""

from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from kvferry.plugin.source import Source
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.plugin.weights import Weights
from kvferry.sglang import guard, messages

START = Weights("files a")


@dataclass
class UpdateWeightFromDiskReqOutput:
    success: bool
    message: str


@dataclass
class UpdateWeightVersionReqOutput:
    pass


ReloadReqOutput = UpdateWeightFromDiskReqOutput


class WeightUpdater:
    def handle(self, message):
        return "handled"


def send(name, refusal, handler=lambda message: "handled"):
    """Returns the answer to a message, the weights after it, and whether it has failed the waiting requests."""
    kind, failed = type(name, (), {}), []
    manager = SimpleNamespace(weights=START, is_paused_in_place=False, fail_all=failed.append, speaks_for_store=bool)
    table = [(kind, handler), (type("BeginWeightUpdateReqInput", (), {}), None)]
    return dict(guard.guarded(table, SimpleNamespace(kvferry=manager), refusal))[kind](kind()), manager.weights, bool(failed)


@pytest.mark.parametrize(("name", "more"), [("UpdateWeightFromDiskReqInput", ()), ("ReloadReqInput", (WeightUpdater().handle,))])
def test_an_update_that_cannot_be_followed_is_refused(name, more):
    assert send(name, "why", *more) == (UpdateWeightFromDiskReqOutput(success=False, message="why"), START, False)


@pytest.mark.parametrize("name", ["UpdateWeightVersionReqInput", "PatchWeightsReqInput", "PatchWeights"])
def test_no_cache_moves_after_an_update_that_can_be_neither_followed_nor_refused(name):
    (answer, one, failed), (_, other, _) = send(name, "why"), send(name, "why")
    assert (answer, failed) == ("handled", True)
    assert len({START.identity, one.identity, other.identity}) == 3


def test_an_unknown_update_counts_as_one_on_each_side():
    assert send("PatchWeightsReqInput", "") == ("handled", START.updated(), True)


def test_no_cache_moves_after_an_unknown_update_that_has_failed():
    def after(success):
        return send("PatchWeightsReqInput", "", lambda message: ReloadReqOutput(success, ""))[1].identity

    assert after(True) == START.updated().identity
    assert len({START.identity, after(True), after(False), after(False)}) == 4


@pytest.mark.parametrize(
    ("name", "refusal"), [("UpdateWeightFromDiskReqInput", ""), ("GetWeightsByNameReqInput", "why"), ("FlushCacheReqInput", "why")]
)
def test_other_messages_pass(name, refusal):
    assert send(name, refusal) == ("handled", START, False)


def test_a_server_whose_updates_are_not_found_does_not_start():
    with pytest.raises(UnsupportedError, match="finds no update"):
        guard.guarded([(int, print)], None, "why")


@pytest.mark.parametrize(
    ("text", "want"),
    [
        ("TypeBasedDispatcher([(UpdateWeightFromDiskReqInput, self.update), (FlushCacheReqInput, self.flush)])", ""),
        ("TypeBasedDispatcher([(PatchWeightsReqInput, self.patch)])", "PatchWeightsReqInput"),
        ("TypeBasedDispatcher([(ReloadReqInput, self.weight_updater.reload)])", "ReloadReqInput"),
        ("handlers = {}", "no table"),
    ],
)
def test_an_unknown_update_is_new(tmp_path, text, want):
    (folder := tmp_path / "sglang" / "srt" / "managers").mkdir(parents=True)
    (folder / "scheduler.py").write_text(text)
    assert [want in line for line in messages.unknown(Source(tmp_path / "sglang"))] == [True] * bool(want)
