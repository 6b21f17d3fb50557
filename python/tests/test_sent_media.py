"""Both plug-ins identify media by what the client has sent."""

from __future__ import annotations

import dataclasses
from types import SimpleNamespace

import pytest

from kvferry.sglang import media as sglang
from kvferry.vllm import frontend, media, params


@dataclasses.dataclass
class VideoData:
    url: str
    new_in_this_version: int = 0


def test_sglang_tells_all_media_apart():
    sent = [
        ["a.png", None, None],
        [None, "a.png", None],
        [None, None, "a.png"],
        ["b.png", None, None],
        [b"a.png", None, None],
        [["a.png", "b.png"], None, None],
        [["b.png", "a.png"], None, None],
        [["a.pngb.png"], None, None],
        ["a.png", "b.png", None],
        [None, None, {"data": "AAAA", "rate": 16000}],
        [None, None, {"data": "AAAA", "rate": 8000}],
    ]
    assert len({sglang.digest(one) for one in sent}) == len(sent)


@pytest.mark.parametrize("form", [["a.mp4"], VideoData("a.mp4"), [VideoData("a.mp4", 1)]])
def test_sglang_takes_the_forms_of_one_video_for_equal(form):
    assert sglang.digest([None, form, None]) == sglang.digest([None, "a.mp4", None])


def digest(*parts):
    return frontend.digest(list(frontend.media_of([{"role": "user", "content": list(parts)}, {"role": "assistant", "content": "Yes."}])))


PARTS = [
    lambda data: {"type": "image_url", "image_url": {"url": data}},
    lambda data: {"image_url": data},
    lambda data: {"type": "input_image", "image_url": data},
    lambda data: {"type": "video_url", "video_url": {"url": data}},
    lambda data: {"type": "audio_url", "audio_url": {"url": data}},
    lambda data: {"type": "input_audio", "input_audio": {"data": data, "format": "wav"}},
    lambda data: {"type": "image_embeds", "image_embeds": data},
    lambda data: {"type": "image_url", "image_url": None, "uuid": data},
    lambda data: {"type": "tool_result", "content": [{"type": "image", "source": {"data": data}}]},
]


def test_vllm_tells_all_media_apart():
    digests = [digest(part(data)) for part in PARTS for data in "ab"]
    assert len(set(digests)) == len(digests) and all(one.startswith("1:") for one in digests)


def test_vllm_ignores_what_a_router_may_change():
    image = {"type": "image_url", "image_url": {"url": "a", "detail": "auto"}}
    assert digest(image, {"type": "tool_use", "input": {"image": 1.0}}) == digest(dict(reversed(image.items())))
    assert digest(image | {"uuid": "u"}) == digest({"type": "image_embeds", "uuid": "u"})


@pytest.mark.parametrize(("sent", "found", "is_portable"), [(1, 1, True), (2, 1, True), (1, 2, False), (0, 1, False), (1, 0, False)])
def test_vllm_has_a_portable_hash_only_if_it_covers_all_media(sent, found, is_portable):
    feature = SimpleNamespace(modality="image", mm_position=SimpleNamespace(offset=1, length=4))
    given = {params.SENT_MEDIA: frontend.digest(["a"] * sent)}
    assert bool(media.portable(SimpleNamespace(mm_features=[feature] * found), *params.sent_media(given))) == is_portable
