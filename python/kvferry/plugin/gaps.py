"""Finds what an engine expects of a class that the plug-in implements, and the plug-in lacks.

A list of reliances shows only what an engine has lost. A release also breaks a plug-in by what it adds.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from .source import Source

Class = tuple[str, str]  # a module and a name


@dataclass(frozen=True)
class Gap:
    """A member that the plug-in's class lacks."""

    name: str
    evidence: str  # what the engine does with it
    reason: str  # why the plug-in needs none; "": the member is new


@dataclass(frozen=True)
class Counterpart:
    """A class of the plug-in, and those of the engine that it is held against."""

    ours: Class
    base: Class  # the engine's interface
    theirs: Sequence[Class]  # of the engine's own backends
    callers: Sequence[str]  # the modules and packages that use such objects
    variables: str  # a regular expression for the ends of the expressions by which they name them
    left_out: Mapping[str, str] = field(default_factory=dict)  # members that the plug-in lacks on purpose, each with the reason

    def gaps(self, engine: Source, plugin: Source) -> list[Gap]:
        """Returns what the engine's backends override, or the engine demands or calls, and the plug-in's class lacks."""
        own, interface = plugin.members(plugin.find(*self.ours)), engine.members(engine.find(*self.base))
        found = {name: "is abstract" for name, member in interface.items() if _is_abstract(member.node)}
        for theirs in self.theirs:
            backend = engine.members(engine.find(*theirs))
            if not backend:
                found["*"] = f"cannot be compared with {'.'.join(theirs)}, which is gone"
            for name, member in backend.items():
                if name in interface and member != interface[name]:
                    found.setdefault(name, f"is overridden by {theirs[1]}")
        for name, place in self._used(engine):
            if name not in interface:
                found.setdefault(name, f"is used at {place}")
        return [Gap(name, found[name], self.left_out.get(name, "")) for name in sorted(found) if name not in own]

    def _used(self, engine: Source) -> Iterator[tuple[str, str]]:
        """Yields each member that the engine reads from such an object, and where."""
        variable = re.compile(rf"(^|\.)({self.variables})$")
        for module in (module for caller in self.callers for module in engine.modules(caller, containing=self.variables)):
            for node in engine.attributes(module):
                if isinstance(node.ctx, ast.Load) and variable.search(ast.unparse(node.value)):
                    yield node.attr, f"{module}:{node.lineno}"


def _is_abstract(node: ast.AST) -> bool:
    return isinstance(node, ast.FunctionDef) and any(ast.unparse(one).endswith("abstractmethod") for one in node.decorator_list)
