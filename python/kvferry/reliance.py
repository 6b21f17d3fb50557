"""What a plug-in relies on in its engine, and the check that the installed engine still provides it.

The check reads the engine's source and imports none of it. It therefore needs no GPU, and also sees attributes that
exist only on instances, and names that the engine sets or calls on the plug-in's objects.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from .source import Source, parameters
from .unsupported import UnsupportedError

log = logging.getLogger("kvferry")


@dataclass(frozen=True)
class Reliance:
    """One name in an engine's source."""

    module: str
    path: str  # a name that the module defines or imports, or Class.member. Members may be inherited or set on `self`
    takes: str = ""  # a parameter that the function must have
    uses: str = ""  # an identifier or string that the function or class must contain, such as a method of ours that it calls

    def __str__(self) -> str:
        place = f"{self.module}.{self.path}"
        if self.takes:
            return f"the parameter {self.takes} of {place}"
        return f"the use of {self.uses} in {place}" if self.uses else place

    def holds(self, source: Source) -> bool:
        """Reports whether the engine has the name."""
        found = source.find(self.module, self.path)
        if found is None:
            return False
        return (not self.takes or self.takes in parameters(found.node)) and (not self.uses or source.mentions(found.node, self.uses))


def defines(module: str, paths: str) -> list[Reliance]:
    """Returns reliances on a module's names, which are separated by spaces."""
    return [Reliance(module, path) for path in paths.split()]


def members(module: str, owner: str, names: str) -> list[Reliance]:
    """Returns reliances on a class's members, which are separated by spaces."""
    return [Reliance(module, f"{owner}.{name}") for name in names.split()]


def takes(module: str, path: str, names: str) -> list[Reliance]:
    """Returns reliances on a function's parameters, which are separated by spaces."""
    return [Reliance(module, path, takes=name) for name in names.split()]


def uses(module: str, path: str, names: str) -> list[Reliance]:
    """Returns reliances on identifiers in a function or class, which are separated by spaces."""
    return [Reliance(module, path, uses=name) for name in names.split()]


@dataclass(frozen=True)
class Verdict:
    """The result of checking one installed engine."""

    like: str  # the tested version whose reliances fit best
    missing: Sequence[Reliance]
    tested: bool
    text: str  # for people

    def enforce(self) -> None:
        """Raises UnsupportedError if a reliance does not hold. Logs a warning if the version is untested."""
        if self.missing:
            raise UnsupportedError(self.text)
        if not self.tested:
            log.warning("%s", self.text)


@dataclass(frozen=True)
class Contract:
    """All that a plug-in relies on."""

    engine: str  # as people write it: SGLang
    package: str  # as Python imports it: sglang
    versions: Mapping[str, Sequence[Reliance]]  # the tested ones, newest first

    def check(self, version: str, source: Source | None = None) -> Verdict:
        """Checks an engine, by default the installed one.

        A tested version must meet its own list. Any other version must meet the whole list of some tested version.
        """
        source = source or Source.installed(self.package)
        version = version.partition("+")[0]  # builds for other devices have a suffix
        tested = version in self.versions
        missing: dict[str, list[Reliance]] = {}
        for like in [version] if tested else self.versions:
            missing[like] = [reliance for reliance in self.versions[like] if not reliance.holds(source)]
            if not missing[like]:
                break
        like = min(missing, key=lambda like: len(missing[like]))
        return Verdict(like, missing[like], tested, self._text(version, like, missing[like]))

    def _text(self, version: str, like: str, missing: Sequence[Reliance]) -> str:
        this, working = f"{self.engine} {version}", ", ".join(self.versions)
        if missing:
            names = "".join(f"\n  {reliance}" for reliance in missing)
            return f"KVFerry does not work with this {this}. It works with {self.engine} {working}. This one lacks:{names}"
        found = f"has all {len(self.versions[like])} names that KVFerry relies on"
        if version == like:
            return f"{this} is tested, and {found}"
        return f"{this} is not tested with KVFerry, but {found} in {like}. The tested versions are {working}"
