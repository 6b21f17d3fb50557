"""The field of prefill's answer that has the tokens. These functions are pure.

    field  = base64(seal + (packed xor SHAKE-256(cipher key + seal)))
    seal   = HMAC-SHA-256(seal key, subject + packed)
    packed = zlib(three bytes for each token, little endian)

The subject is a digest of all that the tokens depend on. The cipher is needed because logs that leave prompts out print this field.
"""

from __future__ import annotations

import array
import base64
import hashlib
import hmac
import zlib
from collections.abc import Sequence
from dataclasses import dataclass, field

from ... import limits

_SEAL_BYTES = 32


@dataclass(frozen=True)
class Key:
    """The two keys that are derived from one gossip key."""

    seal: bytes = field(repr=False)
    cipher: bytes = field(repr=False)


def subject(fingerprint: bytes, call: str) -> bytes:
    """Returns the digest of a tokenizer's fingerprint, and of a call with its arguments."""
    return hashlib.sha256(hashlib.sha256(fingerprint).digest() + call.encode(errors="surrogatepass")).digest()


def room_beside(body: int) -> int:
    """Returns how many characters a field may have, if it must not take a request of this size over a proxy's usual limit."""
    rooms = [limit - limits.VLLM_ROUTER_BYTES - body for limit in limits.PROXY_BODY_BYTES if body <= limit]
    return max(0, min([limits.TOKENS_FIELD_CHARACTERS, *rooms]))


def seal(tokens: Sequence[int], subject: bytes, key: Key) -> str:
    """Returns the field, or "" if the tokens do not fit into one."""
    if not 0 < len(tokens) <= limits.SEALED_TOKENS or min(tokens) < 0 or max(tokens) >> 24:
        return ""
    wide = bytearray(array.array("I", tokens))
    del wide[3::4]
    packed = zlib.compress(wide, 1)  # higher levels cost more time than their bytes do
    mark = hmac.digest(key.seal, subject + packed, "sha256")
    text = base64.b64encode(mark + _masked(packed, key, mark)).decode()
    return text if len(text) <= limits.TOKENS_FIELD_CHARACTERS else ""


def unseal(text: object, subject: bytes, keys: Sequence[Key]) -> list[int] | None:
    """Returns the tokens if one of the keys has sealed them for this subject. text: a client's input, of any type and size."""
    if not isinstance(text, str) or len(text) > limits.TOKENS_FIELD_CHARACTERS:
        return None
    try:
        raw = base64.b64decode(text, validate=True)
    except ValueError:
        return None
    mark, hidden = raw[:_SEAL_BYTES], raw[_SEAL_BYTES:]
    for key in keys:
        packed = _masked(hidden, key, mark)
        if hmac.compare_digest(mark, hmac.digest(key.seal, subject + packed, "sha256")):
            return _unpacked(packed)
    return None


def _unpacked(packed: bytes) -> list[int] | None:
    inflater = zlib.decompressobj()
    try:
        narrow = inflater.decompress(packed, 3 * limits.SEALED_TOKENS + 1)
    except zlib.error:
        return None
    if not inflater.eof or not narrow or len(narrow) % 3:
        return None
    wide = bytearray(len(narrow) // 3 * 4)
    for place in range(3):
        wide[place::4] = narrow[place::3]
    return array.array("I", wide).tolist()


def _masked(data: bytes, key: Key, mark: bytes) -> bytes:
    """Encrypts or decrypts. The seal covers the data, so no stream is used for two texts."""
    stream = hashlib.shake_256(key.cipher + mark).digest(len(data))
    return (int.from_bytes(data, "little") ^ int.from_bytes(stream, "little")).to_bytes(len(data), "little")
