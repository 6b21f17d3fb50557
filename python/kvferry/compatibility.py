"""Shows which features of KVFerry work with the installed SGLang and vLLM, and what is new in them. It needs no GPU and no model.

The exit code is 1 if some server would refuse to start, and 2 if no engine is installed.
"""

from __future__ import annotations

import argparse
import importlib
import importlib.util
import sys
from collections.abc import Iterator

from .plugin.contract import Contract, Verdict
from .plugin.reliance import Feature
from .plugin.source import Source
from .sglang.features import CONTRACT as SGLANG
from .vllm.features import CONTRACT as VLLM

_CONTRACTS = {contract.package: contract for contract in (SGLANG, VLLM)}


def _table(verdict: Verdict, lists: bool) -> Iterator[str]:
    """Yields a row for each feature, followed by the names that it lacks. lists: also by those that it has."""
    width = max(len(feature.name) for feature in verdict.held)
    yield f"{'feature':{width}}  names  result"
    for feature, held in verdict.held.items():
        missing = verdict.missing.get(feature, ())
        yield f"{feature.name:{width}}  {len(held) + len(missing):5}  {_result(verdict, feature)}"
        yield from (f"  lacks {reliance}" for reliance in missing)
        yield from (f"  {reliance}" for reliance in held if lists)


def _result(verdict: Verdict, feature: Feature) -> str:
    if verdict.has(feature):
        return "works"
    if feature is verdict.contract.core:
        return "no server starts"
    return f"servers start with a warning: {feature.otherwise}" if feature.otherwise else "servers that use it are refused"


def _news(contract: Contract, source: Source, lists: bool) -> Iterator[str]:
    """Yields what the engine has and the plug-in lacks. lists: also what the plug-in leaves out on purpose."""
    plugin = Source.installed(__package__)
    gaps = [(part.ours[1], gap) for part in contract.counterparts for gap in part.gaps(source, plugin)]
    new = [f"{owner}.{gap.name} {gap.evidence}" for owner, gap in gaps if not gap.reason] + contract.unknown(source)
    known = [f"{owner}.{gap.name}: {gap.reason}" for owner, gap in gaps if gap.reason]
    yield f"New in this {contract.engine}, and lacking in KVFerry:" + " nothing" * (not new)
    yield from (f"  {line}" for line in new)
    if known:
        yield "Left out on purpose:" + f" {len(known)}, which --list shows" * (not lists)
        yield from (f"  {line}" for line in known if lists)


def _summary(verdict: Verdict) -> Iterator[str]:
    refused = [feature.name for feature in verdict.missing if not feature.otherwise]
    if not verdict.has(verdict.contract.core):
        yield verdict.refusal(verdict.contract.core)
        return
    if refused:
        yield f"Servers of this {verdict.engine} start, except those with: {'; '.join(refused)}"
    elif verdict.version in verdict.contract.tested:
        yield f"{verdict.engine} is tested" + ", and has all names that KVFerry relies on" * (not verdict.missing)
    yield from verdict.warnings()


def _main() -> int:
    parser = argparse.ArgumentParser(prog="python -m kvferry.compatibility", description=__doc__)
    parser.add_argument("--engine", choices=_CONTRACTS, help="check only this engine")
    parser.add_argument("--list", action="store_true", help="print every name that is checked, and what is left out on purpose")
    arguments = parser.parse_args()
    wanted = [arguments.engine] if arguments.engine else list(_CONTRACTS)
    installed = [package for package in wanted if getattr(importlib.util.find_spec(package), "origin", None)]
    if not installed:
        print(f"{sys.executable} cannot import {' or '.join(wanted)}: run this command in the engine's environment", file=sys.stderr)
        return 2
    refused = False
    for package in installed:
        contract, source = _CONTRACTS[package], Source.installed(package)
        verdict = contract.check(str(importlib.import_module(package).__version__), source)
        print(verdict.engine, "", *_table(verdict, arguments.list), "", sep="\n", flush=True)
        print(*_news(contract, source, arguments.list), "", *_summary(verdict), sep="\n")
        refused |= any(not feature.otherwise for feature in verdict.missing)
    return int(refused)


if __name__ == "__main__":
    sys.exit(_main())
