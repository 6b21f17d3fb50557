"""Sealed tokens without vLLM: the field, its keys, and what a request does with them. tests/engines/vllm/renderers.py has the hooks."""

from __future__ import annotations

import asyncio
import base64
import hmac
import os
import random
import tempfile
import threading
import zlib
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from conftest import until
from kvferry import NodeError, limits
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.vllm import params
from kvferry.vllm.tokens import field, handover, keys
from kvferry.vllm.tokens.handover import Outcome
from kvferry.vllm.tokens.keys import Keyring

KEY, OTHER = field.Key(b"s" * 32, b"c" * 32), field.Key(b"S" * 32, b"C" * 32)
SUBJECT = field.subject(b"tokenizer", "text")
seeds = pytest.mark.parametrize("seed", range(30))


def tokens_of(chance):
    vocabulary = chance.choice([1, 256, 50_000, 1 << 24])
    return [chance.choice([0, vocabulary - 1, chance.randrange(vocabulary)]) for _ in range(chance.choice([1, 2, 3, 100, 5000]))]


@seeds
def test_only_its_key_and_subject_open_a_field(seed):
    tokens = tokens_of(random.Random(seed))
    sealed = field.seal(tokens, SUBJECT, KEY)
    assert field.unseal(sealed, SUBJECT, [KEY]) == field.unseal(sealed, SUBJECT, [OTHER, KEY]) == tokens
    for others in [], [OTHER], [field.Key(KEY.seal, OTHER.cipher)], [field.Key(OTHER.seal, KEY.cipher)]:
        assert field.unseal(sealed, SUBJECT, others) is None
    for other in (b"tokenizer", "Text"), (b"Tokenizer", "text"), (b"tokenizert", "ext"), (b"tokenizer", "text\ud800"):
        assert field.unseal(sealed, field.subject(*other), [KEY]) is None


@seeds
def test_no_change_of_a_field_gives_tokens(seed):
    chance = random.Random(seed)
    raw = base64.b64decode(field.seal(tokens_of(chance), SUBJECT, KEY))
    other = base64.b64decode(field.seal([1, 2, 3, 4], SUBJECT, KEY))
    for at in {0, 31, 32, len(raw) - 1, *(chance.randrange(len(raw)) for _ in range(20))}:
        flipped = raw[:at] + bytes([raw[at] ^ 1 << chance.randrange(8)]) + raw[at + 1 :]
        for changed in flipped, raw[:at], raw + raw[at:], other[:32] + raw[32:]:
            assert field.unseal(base64.b64encode(changed).decode(), SUBJECT, [KEY]) is None


@pytest.mark.parametrize(
    "junk", [None, 7, True, [1], {"a": 1}, b"AAAA", "", "=", "é", "\ud800", "AAA", "A" * 64, "A" * 3_000_000], ids=type
)
def test_anything_else_gives_no_tokens(junk):
    assert field.unseal(junk, SUBJECT, [KEY]) is None


@pytest.mark.parametrize(
    "packed", [b"", b"no zlib", zlib.compress(b""), zlib.compress(b"four"), zlib.compress(bytes(300))[:-2], zlib.compress(bytes(303))]
)
def test_even_a_sealed_field_is_inflated_only_to_whole_tokens_within_the_limit(monkeypatch, packed):
    monkeypatch.setattr(limits, "SEALED_TOKENS", 100)
    mark = hmac.digest(KEY.seal, SUBJECT + packed, "sha256")
    assert field.unseal(base64.b64encode(mark + field._masked(packed, KEY, mark)).decode(), SUBJECT, [KEY]) is None


@pytest.mark.parametrize("tokens", [[], [-1], [1 << 24], random.Random(1).choices(range(1 << 24), k=300_000)], ids=len)
def test_tokens_that_do_not_fit_get_no_field(tokens):
    assert field.seal(tokens, SUBJECT, KEY) == ""


def test_a_field_does_not_show_its_tokens():
    first, second = (base64.b64decode(field.seal([7] * 99 + [last], SUBJECT, KEY))[32:] for last in (1, 2))
    assert first[:4] != second[:4], "two fields have one stream"
    with pytest.raises(zlib.error):
        zlib.decompress(first)


@pytest.mark.parametrize("limit", limits.PROXY_BODY_BYTES)
@pytest.mark.parametrize("below", [0, 1, 16 << 10, (16 << 10) + 1, 100_000, 1_000_000])
def test_a_field_takes_no_request_over_a_proxys_limit(limit, below):
    room = field.room_beside(limit - below)
    assert room == max(0, below - (16 << 10))
    assert field.room_beside(limit + 1) == limits.TOKENS_FIELD_CHARACTERS


# The keys.


@pytest.fixture
def host(short_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith("KVFERRY_")]:
        monkeypatch.delenv(name)
    monkeypatch.setattr(tempfile, "tempdir", str(short_path))
    monkeypatch.setattr(limits, "KEY_LOOK_SECONDS", 0.02)
    monkeypatch.setattr(limits, "KEY_RETRY_SECONDS", 0.02)
    return short_path


def write_keys(file, *letters):
    file.with_suffix(".new").write_bytes(b"".join(base64.b64encode(letter * 32) + b"\r\n" for letter in letters))
    file.with_suffix(".new").replace(file)


def test_servers_of_one_host_share_the_nodes_own_key(host):
    (key,) = Keyring().keys
    gossip = base64.b64decode((host / f"kvferry-{os.getuid()}" / "gossip.key").read_text())
    assert Keyring().keys == [key] and len({key.seal, key.cipher, gossip}) == 3


def test_a_key_in_a_folder_of_others_is_not_used(host):
    (host / f"kvferry-{os.getuid()}").mkdir(mode=0o755)
    with pytest.raises(NodeError, match="want a folder that only"):
        Keyring()


@pytest.mark.parametrize("variable", ["KVFERRY_ENGINE_SOCKET=/n.sock", "KVFERRY_CONTACT_NETWORKS=10.0.0.0/8", "KVFERRY_TLS_CERT=tls.crt"])
def test_a_server_has_no_key_that_other_hosts_would_lack(host, monkeypatch, variable):
    monkeypatch.setenv(*variable.split("="))
    assert Keyring().keys == []
    write_keys(host / "key", b"a")
    monkeypatch.setenv("KVFERRY_GOSSIP_KEY_FILE", str(host / "key"))
    assert len(Keyring().keys) == 1


def test_a_pipe_is_left_to_the_node(host, monkeypatch):
    os.mkfifo(host / "key")
    monkeypatch.setenv("KVFERRY_GOSSIP_KEY_FILE", str(host / "key"))
    assert Keyring().keys == []


@pytest.mark.parametrize("fips", ["off", "on"])
def test_each_step_of_a_rotation_is_followed(host, monkeypatch, fips):
    write_keys(host / "key", b"a")
    (host / "settings.yaml").write_text(f"gossip-key-file: {host / 'key'}\n")
    monkeypatch.setenv("KVFERRY_CONFIG", str(host / "settings.yaml"))
    monkeypatch.setenv("GODEBUG", f"fips140={fips}")
    keyring = Keyring()
    (old,) = keyring.keys
    write_keys(host / "key", b"a", b"b")
    until(lambda: len(keyring.keys) == 2)
    first, new = keyring.keys
    assert first == old != new
    write_keys(host / "key", b"b", b"a")
    until(lambda: keyring.keys == [new, old])
    (host / "key").write_text("half a k")
    with pytest.raises(NodeError):
        Keyring()
    assert keyring.keys == [new, old]
    write_keys(host / "key", b"b")
    until(lambda: keyring.keys == [new])


def test_a_disk_that_hangs_ends_the_wait_for_the_keys(host, monkeypatch):
    (host / "hangs").write_text("#!/bin/sh\nexec sleep 100\n")
    (host / "hangs").chmod(0o755)
    monkeypatch.setattr(keys.config.program, "path", lambda: str(host / "hangs"))
    monkeypatch.setattr(limits, "START_SECONDS", 0.1)
    with pytest.raises(NodeError, match="got no answer"):
        Keyring()


def test_keys_that_could_not_be_read_are_read_again(host, monkeypatch):
    answers = [([KEY], str(host)), None, ([OTHER], str(host))]

    def ask():
        answer = answers.pop(0) if len(answers) > 1 else answers[0]
        if answer is None:
            raise NodeError("no memory for another process")
        return answer

    monkeypatch.setattr(keys, "_ask", ask)
    keyring = Keyring()
    until(lambda: keyring.keys == [OTHER])


# A request.

LONG = "x" * limits.SEALED_CHARACTERS
TO_PREFILL, TO_DECODE = {"do_remote_decode": True}, {"do_remote_prefill": True}


def serve(wish, offered=None, texts=(LONG,), *, keys=(KEY,), tokenizer=b"t", body=0, has_media=False, most=None, offers=TO_DECODE):
    """Returns the tokens of each text, which are 1 if this server has made them as prefill and otherwise 2, the field, and the counts."""
    counted, renderer, others = [], threading.Event(), ThreadPoolExecutor(1)

    async def answer():
        request, made = handover.current.get(), []
        asyncio.get_running_loop().set_default_executor(others)
        others.shutdown()  # a seal must not need the loop's own threads
        for text in texts if request else ():
            subject = request.begin(lambda text=text: text + "")
            made.append(request.take(subject, most) or [1 if wish is TO_PREFILL else 2] * 3)
            request.give(subject, made[-1])
        return SimpleNamespace(made=[tokens[0] for tokens in made], kv_transfer_params=offers if wish is TO_PREFILL else None)

    handover.servers[renderer] = handover.Server(tokenizer, lambda: keys, counted.append)
    result = asyncio.run(handover.serve(answer(), renderer, wish, offered, body, has_media=has_media))
    return result.made, (result.kv_transfer_params or {}).get(params.TOKENS), counted


@pytest.mark.parametrize(
    ("prefill", "decode", "made", "outcome"),
    [
        ({}, {}, [1], Outcome.TAKEN),
        ({}, {"keys": [OTHER, KEY], "most": 3}, [1], Outcome.TAKEN),
        ({"texts": ["a", LONG, LONG + "b"]}, {"texts": ["a", LONG, LONG + "b"]}, [2, 1, 2], Outcome.TAKEN),
        ({"texts": [LONG[1:]]}, {"texts": [LONG[1:]]}, [2], Outcome.SHORT),
        ({}, {"has_media": True}, [2], Outcome.MEDIA),
        ({}, {"keys": []}, [2], Outcome.NO_KEY),
        ({}, {"tokenizer": b""}, [2], Outcome.UNSUPPORTED),
        ({}, {"texts": [None]}, [2], Outcome.UNSUPPORTED),
        ({}, {"most": 2}, [2], Outcome.UNSUPPORTED),
        ({"has_media": True}, {}, [2], Outcome.NOT_SENT),
        ({"keys": []}, {}, [2], Outcome.NOT_SENT),
        ({"tokenizer": b""}, {}, [2], Outcome.NOT_SENT),
        ({"offers": {"do_remote_prefill": False}}, {}, [2], Outcome.NOT_SENT),
        ({}, {"texts": [LONG + "b"]}, [2], Outcome.MISMATCH),
        ({}, {"tokenizer": b"u"}, [2], Outcome.MISMATCH),
        ({"keys": [OTHER, KEY]}, {}, [2], Outcome.MISMATCH),
    ],
)
def test_decode_takes_only_what_it_would_have_made_and_counts_why(prefill, decode, made, outcome):
    _, sealed, counted = serve(TO_PREFILL, **prefill)
    assert not counted
    assert serve(TO_DECODE, sealed, **decode) == (made, None, [outcome])


def test_prefill_takes_no_tokens_from_its_client():
    sealed = field.seal([9], field.subject(b"t", LONG), KEY)
    assert (serve(TO_DECODE, sealed)[0], serve(TO_PREFILL, sealed)[0]) == ([9], [1])


@pytest.mark.parametrize(("value", "sent"), [("", [True, False]), ("0", [False, False]), ("1", [True, True])])
def test_the_setting_decides_on_the_field(monkeypatch, value, sent):
    monkeypatch.setenv(handover.SETTING, value)
    assert [bool(serve(TO_PREFILL, body=body)[1]) for body in (100, (1 << 20) - 100)] == sent


def test_another_setting_is_refused(monkeypatch):
    monkeypatch.setenv(handover.SETTING, "yes")
    with pytest.raises(UnsupportedError, match="KVFERRY_SEND_TOKENS: got 'yes', want 0 or 1"):
        handover.setting()
