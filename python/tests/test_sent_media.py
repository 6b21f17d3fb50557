"""Both plug-ins identify media by what the client has sent."""

from __future__ import annotations

import asyncio
import dataclasses
from types import SimpleNamespace

import pytest

from kvferry.sglang import media as sglang
from kvferry.vllm import media, params, sent


@dataclasses.dataclass
class VideoData:
    url: str
    new_in_this_version: int = 0


def test_sglang_tells_all_media_apart():
    forms = [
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
    assert len({sglang.digest(one) for one in forms}) == len(forms)


@pytest.mark.parametrize("form", [["a.mp4"], VideoData("a.mp4"), [VideoData("a.mp4", 1)]])
def test_sglang_takes_the_forms_of_one_video_for_equal(form):
    assert sglang.digest([None, form, None]) == sglang.digest([None, "a.mp4", None])


def digest(*parts, fetched=()):
    """fetched: links, each with its bytes or its file."""
    wish = {}
    found = sent.Media(list(sent.media_of([{"role": "user", "content": list(parts)}, {"role": "assistant", "content": "Yes."}])), wish)
    for link, source in fetched:
        decoder = found.watch(link, SimpleNamespace(load_bytes=str, load_file=str))
        assert (decoder.load_bytes if isinstance(source, bytes) else decoder.load_file)(source) == str(source)
    return wish.get(params.SENT_MEDIA)


def test_vllm_compares_the_content_of_links(tmp_path):
    (file := tmp_path / "a.wav").write_bytes(b"a")
    parts = PARTS[0]("http://camera/now.jpg"), PARTS[4]("file:///a.wav")
    assert digest(*parts) is None and digest(*parts, fetched=[("file:///a.wav", file)]) is None
    first, again, other = (
        digest(*parts, fetched=fetched)
        for fetched in (
            [("http://camera/now.jpg", b"1"), ("file:///a.wav", file)],
            [("file:///a.wav", b"a"), ("http://camera/now.jpg", b"1")],
            [("http://camera/now.jpg", b"2"), ("file:///a.wav", file)],
        )
    )
    assert None not in (first, other) and first == again != other


@pytest.mark.parametrize(
    ("image", "is_link"),
    [
        ("http://camera/now.jpg", True),
        ("https://host/" + "a" * 9000, True),
        ("/data/now", True),
        ("data:image/png;base64,AAAA", False),
        ("/9j/" * 2000, False),
        (b"a", False),
    ],
)
def test_sglang_keeps_links_out_of_the_prefix_cache_of_decode(image, is_link):
    async def tokenized(tokenizer, body):
        return SimpleNamespace(routing_key="key", extra_key="adapter")

    body = SimpleNamespace(
        bootstrap_room=1, contains_mm_input=lambda: True, image_data=[image], video_data=None, audio_data=None, cache_salt=None
    )
    requests = [asyncio.run(sglang.tokenize(tokenized, None, body)) for _ in range(2)]
    for request in requests:
        sglang.isolate(request, sglang.take(request))
        assert request.routing_key == "key" and request.extra_key.endswith("adapter")
    assert (requests[0].extra_key != requests[1].extra_key) == is_link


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


@pytest.mark.parametrize(("count", "found", "is_portable"), [(1, 1, True), (2, 1, True), (1, 2, False), (0, 1, False), (1, 0, False)])
def test_vllm_has_a_portable_hash_only_if_it_covers_all_media(count, found, is_portable):
    feature = SimpleNamespace(modality="image", mm_position=SimpleNamespace(offset=1, length=4))
    given = {params.SENT_MEDIA: digest(*[PARTS[0]("a")] * count)}
    assert bool(media.portable(SimpleNamespace(mm_features=[feature] * found), *params.sent_media(given))) == is_portable
