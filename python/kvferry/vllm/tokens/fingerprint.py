"""Identifies a tokenizer by its data, its settings and its code. No path is part of that, so servers may have other folders."""

from __future__ import annotations

import contextlib
import hashlib
import importlib.metadata
import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import Any

_LIBRARIES = ("transformers", "tokenizers", "fastokens", "tiktoken", "sentencepiece", "mistral_common", "oss_harmony", "openai_harmony")
# The package under which transformers imports a model's own Python.
_OWN = "transformers_modules"
# The packages whose classes are identified by a release or by their files. A class of another one might tokenize in any way.
_KNOWN = frozenset({"abc", "builtins", "typing", "vllm", "transformers", _OWN})


def of(renderer: Any, release: str) -> bytes:
    """Returns the fingerprint of a renderer of this release of vLLM. Raises for one that cannot be compared.

    It holds the GIL for up to a second. Call it before the first request, whose length limit stays in the serialized tokenizer.
    """
    digest = hashlib.sha256()
    for part in _parts(renderer, release):
        digest.update(hashlib.sha256(part if isinstance(part, bytes) else ascii(part).encode()).digest())
    return digest.digest()


def _parts(renderer: Any, release: str) -> Iterator[object]:
    tokenizer = renderer.get_tokenizer()
    classes = [*type(renderer).__mro__, *type(tokenizer).__mro__]
    unknown = sorted({_package(one) for one in classes} - _KNOWN)
    if unknown:
        raise ValueError(f"it has code of {', '.join(unknown)}")
    yield release, _versions(), [one.__name__ for one in classes], renderer.model_config.hf_config.model_type
    if hasattr(tokenizer, "transformers_tokenizer"):  # Mistral's
        yield tokenizer.transformers_tokenizer._tokenizer_path.read_bytes()
        return
    yield tokenizer.split_special_tokens, tokenizer.added_tokens_decoder, tokenizer.special_tokens_map
    backend = tokenizer.backend_tokenizer if tokenizer.is_fast else None
    own = [one for one in classes if _package(one) == _OWN]
    if backend is not None:
        yield type(backend).__module__
        yield backend.to_str().encode()
    else:
        yield sorted(tokenizer.get_vocab().items())
        files = [tokenizer.init_kwargs.get(name) for name in tokenizer.vocab_files_names]
        yield from (Path(file).read_bytes() for file in files if file)
    if backend is None or own:  # Python may read any setting
        yield sorted((name, value) for name, value in tokenizer.init_kwargs.items() if not _is_place(name))
    for one in own:
        yield from (file.read_bytes() for file in _sources(inspect.getfile(one)))


def _package(kind: type) -> str:
    return kind.__module__.partition(".")[0]


def _versions() -> dict[str, str]:
    found = {}
    for name in _LIBRARIES:
        with contextlib.suppress(importlib.metadata.PackageNotFoundError):
            found[name] = importlib.metadata.version(name)
    return found


def _sources(file: str) -> list[Path]:
    """Returns a model's own module, and those that it imports."""
    from transformers.dynamic_module_utils import get_relative_import_files

    return sorted(map(Path, {file, *get_relative_import_files(file)}))


def _is_place(setting: str) -> bool:
    return setting.endswith(("_file", "_path", "_dir")) or setting in ("config", "is_local", "local_files_only")
