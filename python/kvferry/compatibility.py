"""Checks that the installed SGLang and vLLM have all that KVFerry relies on. It needs no GPU and no model.

The exit code is 1 if a server would refuse to start, and 2 if no engine is installed.
"""

from __future__ import annotations

import argparse
import importlib
import importlib.util
import sys

from .sglang.versions import CONTRACT as SGLANG
from .vllm.versions import CONTRACT as VLLM

_CONTRACTS = {contract.package: contract for contract in (SGLANG, VLLM)}


def _main() -> int:
    parser = argparse.ArgumentParser(prog="python -m kvferry.compatibility", description=__doc__)
    parser.add_argument("--engine", choices=_CONTRACTS, help="check only this engine")
    parser.add_argument("--list", action="store_true", help="print every name that is checked")
    arguments = parser.parse_args()
    wanted = [arguments.engine] if arguments.engine else list(_CONTRACTS)
    installed = [package for package in wanted if getattr(importlib.util.find_spec(package), "origin", None)]
    if not installed:
        print(f"{sys.executable} cannot import {' or '.join(wanted)}: run this command in the engine's environment", file=sys.stderr)
        return 2
    refused = False
    for package in installed:
        contract = _CONTRACTS[package]
        verdict = contract.check(str(importlib.import_module(package).__version__))
        if arguments.list:
            print(*contract.versions[verdict.like], sep="\n")
        print(verdict.text)
        refused |= bool(verdict.missing)
    return int(refused)


if __name__ == "__main__":
    sys.exit(_main())
