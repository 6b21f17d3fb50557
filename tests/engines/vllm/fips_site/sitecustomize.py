"""Makes hashlib refuse what Red Hat's Python refuses in FIPS mode, according to twine's issue 857 and PDM's issue 3242.

BLAKE2 comes from OpenSSL, which lacks its parameters and refuses the function. MD5 needs usedforsecurity=False.
"""

from __future__ import annotations

import _blake2
import hashlib
from typing import Any, NoReturn

_md5, _new = hashlib.md5, hashlib.new


def _refuse_blake2(*_: Any, **options: Any) -> NoReturn:
    if unknown := options.keys() - {"usedforsecurity"}:
        raise TypeError(f"{min(unknown)!r} is an invalid keyword argument for openssl_blake2b()")
    raise ValueError("BLAKE2 is not available in FIPS mode")


def _marked_md5(*data: Any, usedforsecurity: bool = True) -> Any:
    if usedforsecurity:
        raise ValueError("MD5 is not available in FIPS mode")
    return _md5(*data, usedforsecurity=False)


def _by_name(name: str, *data: Any, **options: Any) -> Any:
    return _GUARDS[name](*data, **options) if name in _GUARDS else _new(name, *data, **options)


_GUARDS = {"blake2b": _refuse_blake2, "blake2s": _refuse_blake2, "md5": _marked_md5}
vars(hashlib).update(_GUARDS, new=_by_name)
vars(_blake2).update(blake2b=_refuse_blake2, blake2s=_refuse_blake2)
