"""Checks which features of a plug-in the installed engine still allows.

The check reads the engine's source and imports none of it. It therefore needs no GPU, and also sees attributes that
exist only on instances, and names that the engine sets or calls on the plug-in's objects.
"""

from __future__ import annotations

import importlib
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from .gaps import Counterpart
from .reliance import Absent, Either, Feature, Need, Reliance
from .source import Source
from .unsupported import UnsupportedError

log = logging.getLogger("kvferry")


@dataclass(frozen=True)
class Contract:
    """All that a plug-in relies on."""

    engine: str  # as people write it: SGLang
    package: str  # as Python imports it: sglang
    tested: Sequence[str]  # versions, newest first
    core: Feature  # what every server needs
    features: Sequence[Feature]
    counterparts: Sequence[Counterpart] = ()
    # Takes the engine's source, and returns a line for each other new thing that the plug-in does not know.
    unknown: Callable[[Source], list[str]] = lambda source: []

    def check(self, version: str, source: Source | None = None) -> Verdict:
        """Checks an engine, by default the installed one."""
        source = source or Source.installed(self.package)
        found = {feature: _resolve(feature.needs, source) for feature in (self.core, *self.features)}
        homes: dict[str, set[str]] = {}
        for reliance in (reliance for held, _ in found.values() for reliance in held):
            name = reliance.path.partition(".")[0]
            if definition := source.find(reliance.module, name):
                homes.setdefault(name, set()).add(definition.module)
        held = {feature: held for feature, (held, _) in found.items()}
        missing = {feature: [one for one in lacks if isinstance(one, Reliance)] for feature, (_, lacks) in found.items() if lacks}
        return Verdict(self, version.partition("+")[0], held, missing, homes)  # builds for other devices have a suffix


def _resolve(needs: Iterable[Need], source: Source) -> tuple[list[Reliance], list[Reliance | Absent]]:
    """Returns the reliances that hold, and what is missing. Of alternatives it takes the first that holds, or else the nearest."""
    held: list[Reliance] = []
    missing: list[Reliance | Absent] = []
    for need in needs:
        if isinstance(need, Either):
            tried = []
            for way in need.ways:
                tried.append(_resolve(way, source))
                if not tried[-1][1]:
                    break
            has, lacks = min(tried, key=lambda way: (bool(way[1]), _distance(way[0], way[1], source)))
            held, missing = held + has, missing + lacks
        elif not need.holds(source):
            missing.append(need)
        elif isinstance(need, Reliance):
            held.append(need)
    return list(dict.fromkeys(held)), list(dict.fromkeys(missing))


def _distance(held: list[Reliance], missing: list[Reliance | Absent], source: Source) -> tuple[bool, int, int]:
    """Rates an alternative. A way for older engines is no remedy, however near it is. A function that lacks a name is nearer than none."""
    gone = sum(isinstance(one, Reliance) and not Reliance(one.module, one.path).holds(source) for one in missing)
    return any(isinstance(one, Absent) for one in missing), len(missing) - len(held), gone


@dataclass(frozen=True)
class Verdict:
    """The result of checking one installed engine."""

    contract: Contract
    version: str
    held: Mapping[Feature, Sequence[Reliance]] = field(default_factory=dict)  # of the alternatives that the plug-in takes
    missing: Mapping[Feature, Sequence[Reliance]] = field(default_factory=dict)  # only features that lack something
    homes: Mapping[str, set[str]] = field(default_factory=dict)  # the modules that define the classes and functions among the held

    @property
    def engine(self) -> str:
        """The engine's name and version."""
        return f"{self.contract.engine} {self.version}"

    def has(self, feature: Feature) -> bool:
        """Reports whether a feature works."""
        return feature not in self.missing

    def takes(self, way: Iterable[Reliance]) -> bool:
        """Reports whether the plug-in takes this one of several alternatives. Ask for the preferred one."""
        return set(way) <= {reliance for held in self.held.values() for reliance in held}

    def require(self, feature: Feature, because: str = "") -> None:
        """Raises UnsupportedError unless a feature works. because: the flag or the property by which this server uses it."""
        self.require_all([(feature, because)])

    def require_all(self, used: Iterable[tuple[Feature, str]]) -> None:
        """Does what `require` does for several features, and names all that do not work."""
        if refusals := [self.refusal(feature, because) for feature, because in used if not self.has(feature)]:
            raise UnsupportedError("\n".join(refusals))

    def refusal(self, feature: Feature, because: str = "") -> str:
        """Returns why a server that uses a feature does not start."""
        what = "does not work" if feature is self.contract.core else f"cannot serve {feature.name}"
        why = f", and this server has {because}" if because else ""
        lacks = "".join(f"\n  {reliance}" for reliance in self.missing[feature])
        return f"KVFerry {what} with this {self.engine}{why}. It works with {self._tested}. This one lacks:{lacks}"

    def enforce(self) -> None:
        """Raises UnsupportedError if no server can start. Otherwise logs `warnings`."""
        self.require(self.contract.core)
        for warning in self.warnings():
            log.warning("%s", warning)

    def warnings(self) -> list[str]:
        """Returns a line for each missing comfort, and one if the version is untested."""
        found = [
            f"KVFerry runs without {feature.name}: {feature.otherwise}. This {self.engine} lacks {', '.join(map(str, missing))}"
            for feature, missing in self.missing.items()
            if feature.otherwise
        ]
        if self.version not in self.contract.tested:
            found.append(
                f"{self.engine} is not tested with KVFerry, and a check of its names cannot see a change of behaviour. "
                f"Run `python -m kvferry.selftest --engine {self.contract.package}` before you serve with it. "
                f"The tested versions are {self._tested}"
            )
        return found

    def locate(self, path: str) -> str:
        """Returns the full name of a listed class, member or function, wherever this engine has it."""
        name = path.partition(".")[0]
        if len(homes := self.homes.get(name, set())) != 1:
            raise LookupError(f"modules of {self.engine} that define {name}: got {sorted(homes)}, want one that the plugin lists")
        return f"{next(iter(homes))}.{path}"

    def load(self, name: str) -> Any:
        """Imports a listed class or function, wherever this engine has it."""
        return getattr(importlib.import_module(self.locate(name).rpartition(".")[0]), name)

    @property
    def _tested(self) -> str:
        return f"{self.contract.engine} {', '.join(self.contract.tested)}"
