"""A server works in a Python in FIPS mode. test_agreement.py pins the digests of all other servers."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kvferry.plugin import checkpoint, identity, weights
from kvferry.plugin.weights import Weights
from test_weights import save, tensors

BLAKE2B = hashlib.blake2b
Mode = Callable[[pytest.MonkeyPatch], None]


def absent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(hashlib, "blake2b")


def from_openssl(monkeypatch: pytest.MonkeyPatch) -> None:
    """OpenSSL's function has no parameter for the size."""
    monkeypatch.setattr(hashlib, "blake2b", lambda data=b"", *, usedforsecurity=True: BLAKE2B(data))


def refused(monkeypatch: pytest.MonkeyPatch) -> None:
    def blake2b(*_: Any, **__: Any) -> None:
        raise ValueError("blake2b is not available in FIPS mode")

    monkeypatch.setattr(hashlib, "blake2b", blake2b)


def only_if_marked(monkeypatch: pytest.MonkeyPatch) -> None:
    def blake2b(*data: bytes, usedforsecurity: bool = True, **options: Any) -> Any:
        if usedforsecurity:
            raise ValueError("blake2b is not available in FIPS mode")
        return BLAKE2B(*data, **options)

    monkeypatch.setattr(hashlib, "blake2b", blake2b)


without_blake2b = pytest.mark.parametrize("mode", [absent, from_openssl, refused])


def digests(folder: Path, seed: int = 0) -> list[str | bytes]:
    """Returns each kind of digest that a server computes, for weights and a prompt that depend on the seed."""
    place = Path(save(folder, tensors(seed)))
    files = weights.of_files(str(place))
    assert weights.is_fingerprint(files)
    prompt = identity.digest(bytes([seed]))
    ends = checkpoint.ends(place, sorted(place.glob("*.safetensors")))
    return [files, ends, weights.code(files), prompt, identity.Inputs(prompt).hash(Weights("files 0123"))]


def facts() -> dict[str, str]:
    return identity.facts(SimpleNamespace())


@without_blake2b
def test_digests_keep_their_sizes_and_tell_inputs_apart(mode: Mode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    usual = digests(tmp_path / "usual")
    mode(monkeypatch)
    first, other = digests(tmp_path / "first"), digests(tmp_path / "other", seed=1)
    assert list(map(len, first)) == list(map(len, usual))
    assert first == digests(tmp_path / "again")
    assert not set(first) & set(other)


@without_blake2b
def test_all_such_servers_hash_alike_and_say_so(mode: Mode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Servers of two releases compare these values."""
    mode(monkeypatch)
    assert weights.code("abc").hex() == "ba7816bf"
    assert facts()["hash function"] == "SHA-256, because Python refuses BLAKE2b, as in FIPS mode"


def test_a_python_that_only_wants_a_mark_keeps_the_digests_and_facts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    usual = digests(tmp_path / "usual"), facts()
    only_if_marked(monkeypatch)
    assert (digests(tmp_path / "marked"), facts()) == usual
    assert "hash function" not in facts()
