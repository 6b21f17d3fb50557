"""The work that the connector keeps off vLLM's scheduler and event loop, and the stand-ins that it keeps out of the media cache."""

from __future__ import annotations

import array
import hashlib
import json
import random
from types import SimpleNamespace
from unittest import mock

import pytest

from kvferry import limits
from kvferry.vllm import media, prompt, sent
from kvferry.vllm.scheduler import inputs
from test_vllm_routers import STATE, item, stand_in
from test_vllm_scheduler import FROM, TO_PREFILL, Server, request


class Tokens(array.array):
    """As vLLM 0.36's TokenBuffer."""

    def __new__(cls, tokens):
        return super().__new__(cls, "i", tokens)

    def __getitem__(self, at):
        return super().__getitem__(at).tolist() if isinstance(at, slice) else super().__getitem__(at)


class Cache(dict):
    """As vLLM's media cache. An item without data has had a hit in the HTTP process."""

    def get_and_update_features(self, features):
        self.update({one.identifier: one.data for one in features if one.data is not None})
        return [SimpleNamespace(**vars(one) | {"data": self[one.identifier]}) for one in features]


class Core:
    """As vLLM's EngineCore, which makes its media cache after its connector."""

    def __init__(self, cache=Cache, receives=True):
        inputs.watch(self, receives=receives)
        self.mm_receiver_cache = cache and cache()

    def preprocess_add_request(self, made):
        if self.mm_receiver_cache is not None and made.mm_features:
            made.mm_features = self.mm_receiver_cache.get_and_update_features(made.mm_features)
        return made, 0

    def prepare(self, params=FROM, **fields):
        return self.preprocess_add_request(request("d", 11, params, **fields))[0]


def test_the_wrapper_keeps_out_stand_ins_and_hashes_the_tokens():
    core, pixels, hit = Core(), item("cat"), item("cat", offset=6)
    hit[0].data = None
    core.prepare(mm_features=pixels)
    made = core.prepare(mm_features=stand_in("cat") + hit + stand_in("dog"))
    assert ["image_embeds" in one.data for one in made.mm_features] == [True, False, True]
    assert core.mm_receiver_cache == {"cat": pixels[0].data}
    want = prompt.describe(request("d", 11, FROM))
    with mock.patch.object(prompt.identity, "digest", side_effect=AssertionError("it is hashed on the scheduler's thread")):
        assert prompt.describe(made) == want


def test_a_server_that_only_prefills_caches_constant_embeddings():
    core = Core(receives=False)
    core.prepare(TO_PREFILL, mm_features=stand_in("cat"))
    assert list(core.mm_receiver_cache) == ["cat"]


def test_a_request_that_cannot_be_hashed_reaches_the_scheduler():
    made = Core(cache=None).prepare(prompt_token_ids=["no number"], mm_features=stand_in())
    with pytest.raises(TypeError):
        prompt.describe(made)


@pytest.mark.parametrize("kind", [list, Tokens])
@pytest.mark.parametrize("is_prepared", [False, True])
@pytest.mark.parametrize("cut", [0, 1])
def test_every_way_gives_the_digest_of_64_bit_tokens(kind, is_prepared, cut):
    ids = [0, 1, 2**31 - 1, 150000, 7]
    made = request("d", len(ids), FROM, prompt_token_ids=kind(ids))
    if is_prepared:
        prompt.prepare(made)
    if cut:  # by another connector
        prompt.shorten(made, cut)
    assert type(made.prompt_token_ids) is kind
    assert prompt.describe(made).tokens == prompt.identity.digest(array.array("q", ids[: len(ids) - cut]).tobytes(), b"")


def test_shortening_leaves_the_tokens_of_other_samples_alone():
    shared = list(range(11))
    prompt.shorten(request("d", 11, TO_PREFILL, prompt_token_ids=shared), 1)
    assert len(shared) == 11


@pytest.mark.parametrize("groups", [{}, {"groups": STATE}], ids=["shared blocks", "copies"])
def test_a_sample_needs_no_lookup_exactly_while_it_waits_for_a_load(groups):
    server = Server(**groups)
    first, second = (server.new(f"{at}_d", 11, FROM) for at in range(2))
    server.now += limits.VLLM_SAMPLES_SECONDS
    defers = server.scheduler.defers
    assert not defers("0_d") and not defers("1_d") and not defers("unknown")
    server.schedule(first)
    waits = defers("1_d")
    assert not defers("0_d") and waits == (not groups) == (server.schedule(second) is None)
    server.scheduler.hear_loads(["0_d"], ())
    server.scheduler.allocate("0_d", 0, list)
    assert not defers("1_d")


def random_value(chance, depth=0):
    def text():
        return "".join(chance.choices('a"\\\n\x7fé\ud800\udc00😀/', k=chance.randrange(9)))

    def inner():
        return [random_value(chance, depth + 1) for _ in range(chance.randrange(3))]

    kinds = [text, lambda: chance.choice([None, True, 3, 1e99, float("nan")]), inner, lambda: {text(): one for one in inner()}]
    return chance.choice(kinds[: 4 if depth < 3 else 2])()


def test_media_are_hashed_in_short_pieces_of_the_same_text(monkeypatch):
    monkeypatch.setattr(limits, "VLLM_PIECE_CHARACTERS", 3)
    chance = random.Random(1)
    for _ in range(2000):
        items = [random_value(chance) for _ in range(chance.randrange(1, 4))]
        assert sent.Media(items, {})._sent == hashlib.sha256(json.dumps(items, sort_keys=True).encode()).hexdigest()
    with mock.patch.object(sent.json, "dumps", wraps=json.dumps) as dumps:
        sent.Media([{"image_url": {"url": "data:" + "x" * 1000}}, {"video": ["y" * 1000]}], {})
    assert max(len(repr(call.args)) for call in dumps.call_args_list) < 100


def placed(*places):
    features = [SimpleNamespace(modality=kind, mm_position=SimpleNamespace(offset=at, length=4)) for kind, at in places]
    return SimpleNamespace(mm_features=features)


def test_a_soundtrack_is_covered_by_its_video():
    assert media.portable(placed(("audio", 2), ("video", 2)), 1, "sent") not in ("", media.portable(placed(("video", 2)), 1, "sent"))
    assert media.portable(placed(("audio", 2), ("video", 2)), 1, "other") != media.portable(placed(("audio", 2), ("video", 2)), 1, "sent")
    assert not media.portable(placed(("audio", 8), ("video", 2)), 1, "sent"), "the digest lacks a sound of its own"
    assert not media.portable(placed(("audio", 2), ("video", 2)), 0, "")
