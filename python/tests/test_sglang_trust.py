"""What SGLang's plug-in compares, shares and computes again, with and without KVFERRY_TRUST_ROUTER."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import numpy as np
import pytest

from kvferry.plugin import identity, trust
from kvferry.plugin.weights import Weights
from kvferry.sglang import media, prompt, recompute

WEIGHTS = Weights("files 0123", "v1")
TOKENS, PADDED = [1, 9, 3], [1, 1000001, 3]


@pytest.fixture(autouse=True)
def environment_of_sglang(monkeypatch):
    envs = SimpleNamespace(SGLANG_MM_SKIP_COMPUTE_HASH=SimpleNamespace(get=lambda: False))
    monkeypatch.setitem(sys.modules, "sglang.srt.environ", SimpleNamespace(envs=envs))


def request(**fields):
    absent = dict.fromkeys(["extra_key", "lora_id", "input_embeds", "cache_salt", "multimodal_inputs", "positional_embed_overrides"])
    return SimpleNamespace(**absent | {"rid": "r", "origin_input_ids": TOKENS, "origin_input_ids_unpadded": TOKENS} | fields)


def image(shift=None, positions=None):
    """Returns the fields of a request with an image. positions: of each token, in all three dimensions of M-RoPE."""
    inputs = SimpleNamespace(
        mrope_position_delta=None if shift is None else np.array([[shift]]),
        mrope_positions=None if positions is None else np.array([positions] * 3),
    )
    return {"origin_input_ids": PADDED, "multimodal_inputs": inputs}


def received(salt=None):
    return media.Received(media.digest("a.png"), media.digest(salt), has_links=False)


def trusted(weights=WEIGHTS, **fields):
    return prompt.describe(request(**fields), {"id7": "mine: files 89ab"}, weights, trusts_router=True).portable_hash


@pytest.mark.parametrize(
    ("salt", "of_text", "of_image", "portable"),
    [
        (None, "c9525dc4bc6accc0", "795f35d0990540b5", "c1dbb4ab4f5aaed6"),
        ("salt", "5aeb5361ccc7e964", "0dd0e7f50d8538ba", "b71d6638b02e3ed8"),
    ],
)
def test_without_the_setting_the_hashes_are_those_of_release_0_9_0(salt, of_text, of_image, portable):
    text = prompt.describe(request(cache_salt=salt), {}, WEIGHTS)
    seen = prompt.describe(request(cache_salt=salt, **image(shift=-4)), {}, WEIGHTS, received=received(salt))
    got = [one[-8:].hex() for one in (text.hash, text.portable_hash, seen.hash, seen.portable_hash)]
    assert got == [of_text, "", of_image, portable]


@pytest.mark.parametrize("fields", [{}, {"cache_salt": "a"}, {"extra_key": "a"}, image(shift=-4)])
def test_the_setting_keeps_the_hash_that_a_server_without_it_compares(fields):
    assert prompt.describe(request(**fields), {}, WEIGHTS, trusts_router=True).hash == prompt.describe(request(**fields), {}, WEIGHTS).hash


def test_an_image_shows_other_salts_if_only_one_server_has_the_setting():
    plain = prompt.describe(request(**image()), {}, WEIGHTS, received=received()).portable_hash
    assert identity.difference(trusted(**image()), plain) == "the cache salts and the media differ"


@pytest.mark.parametrize(
    "fields", [{"cache_salt": "a"}, {"extra_key": "a"}, {"bidir_prefix_len": -1}, image(), image(shift=0, positions=[0, 1, 2])]
)
def test_a_trusted_router_may_change_salts_and_media_that_shift_nothing(fields):
    assert trusted(**fields) == trusted()


@pytest.mark.parametrize(
    ("fields", "part"),
    [
        ({"origin_input_ids_unpadded": [1, 8, 3]}, "tokens"),
        ({"input_embeds": [[0.5]]}, "tokens"),
        ({"bidir_prefix_len": 0}, "tokens"),
        ({"bidir_prefix_len": 2}, "tokens"),
        ({"weights": Weights("files 4567", "v1")}, "weights"),
        ({"lora_id": "id7", "extra_key": "id7"}, "adapters"),
        (image(shift=-4), "media"),
        (image(shift=0, positions=[0, 1, 2, 2, 3]), "media"),
    ],
)
def test_a_trusted_router_may_change_nothing_else(fields, part):
    assert identity.difference(trusted(**fields), trusted()).startswith(f"the {part} differ")


def test_positions_are_compared_by_their_values():
    images = image(shift=-4), image(shift=-5), image(shift=0, positions=[0, 1, 2, 2, 3]), image(shift=0, positions=[0, 1, 2, 3, 2])
    assert len({trusted(**fields) for fields in images}) == len(images)


@pytest.mark.parametrize("trusts_router", [False, True])
@pytest.mark.parametrize("sent", [None, received()])
def test_decode_shares_no_prefix_behind_a_trusted_router(sent, trusts_router):
    first, second = request(extra_key="id7"), request(extra_key="id7")
    for one in (first, second):
        media.isolate(one, sent, trusts_router=trusts_router)
    assert (first.extra_key != second.extra_key) == trusts_router
    assert first.extra_key.endswith("id7")


def test_a_retracted_request_names_the_setting_only_if_that_ends_it():
    assert not recompute.obstacle(request())
    assert trust.NAME in recompute.obstacle(request(), trusts_router=True)
    assert recompute.obstacle(request(**image()), trusts_router=True) == recompute.obstacle(request(**image()))


@pytest.mark.parametrize("skips_hash", [False, True])
@pytest.mark.parametrize("trusts_router", [False, True])
@pytest.mark.parametrize("takers", ["", "prefill", "decode", "prefill decode"])
def test_a_server_that_ignores_media_matches_none_that_takes_them(takers, trusts_router, skips_hash):
    """A client may expand the placeholders itself. Both servers then have the same tokens, and have received the same media."""
    sys.modules["sglang.srt.environ"].envs.SGLANG_MM_SKIP_COMPUTE_HASH.get = lambda: skips_hash
    sides = []
    for role in "prefill", "decode":
        ignores = media.are_ignored(takes_media=role in takers, sends=role == "prefill", trusts_router=trusts_router)
        made = request(**image()) if role in takers else request()
        sides.append(prompt.describe(made, {}, WEIGHTS, received=received(), trusts_router=trusts_router, ignores_media=ignores))
    both_portable = all(side.portable_hash for side in sides)
    compared = {side.portable_hash if both_portable else side.hash for side in sides}
    is_good = takers in ("", "prefill decode") or (takers == "prefill" and trusts_router)
    assert (len(compared) == 1) == is_good


@pytest.mark.parametrize(
    ("is_nested", "settings", "flags", "takes_media", "lacks_encoder"),
    [
        pytest.param(True, {}, {}, True, False, id="with the encoder"),
        pytest.param(True, {}, {}, False, True, id="off by default"),
        pytest.param(False, {"language_model_only": True}, {}, False, True, id="the override"),
        pytest.param(False, {}, {"disable_multimodal": True}, False, True, id="the flag"),
        pytest.param(False, {}, {"enable_multimodal": False}, False, True, id="off from Python"),
        pytest.param(False, {"language_model_only": False}, {"disable_multimodal": False}, False, False, id="a model for text"),
        pytest.param(False, {}, {}, False, False, id="a model for text, without those keys"),
    ],
)
def test_each_way_to_leave_out_an_encoder_is_noticed(is_nested, settings, flags, takes_media, lacks_encoder):
    whole = SimpleNamespace(**settings)
    config = SimpleNamespace(hf_config=whole, hf_text_config=SimpleNamespace() if is_nested else whole, is_multimodal=takes_media)
    assert media.lacks_encoder(config, SimpleNamespace(**{"enable_multimodal": None} | flags)) == lacks_encoder
