"""Runs Dynamo's SGLang worker with KVFerry's plug-in. It takes the same flags as `python -m dynamo.sglang`:

    python -m kvferry.dynamo.sglang ... --disaggregation-transfer-backend kvferry

Dynamo parses SGLang's flags before SGLang loads its plug-ins, and would reject the backend's name.
"""

from __future__ import annotations

import argparse
import errno
import importlib.util
import runpy
import socket
import subprocess
import sys
from typing import Any

from .. import limits

_WORKER = "dynamo.sglang"
# Dynamo's operator recognizes an SGLang worker by the end of this name.
_LAUNCHER = f"kvferry.{_WORKER}"


def _main() -> None:
    for package in ("dynamo", _WORKER, "sglang"):
        if importlib.util.find_spec(package) is None:
            sys.exit(f"{_LAUNCHER}: got no module {package} in {sys.prefix}, want ai-dynamo[sglang] installed there")
    from sglang.srt.plugins import load_plugins

    load_plugins()
    port, claim = _claim_port()
    # No HTTP server runs, but a node takes its address and name from these flags. Dynamo sends decode the host's own
    # address, whatever --host is, and leaves all workers of a host the same --port.
    _set_defaults(host="0.0.0.0", port=port)
    subprocess.Popen = _Popen  # type: ignore[misc]
    with claim:
        runpy.run_module(_WORKER, run_name="__main__", alter_sys=True)


def _claim_port() -> tuple[int, socket.socket]:
    """Returns a value for --port that no other worker of this host has, and the socket that holds the claim."""
    port, claim = limits.DYNAMO_FIRST_PORT, socket.socket(socket.AF_UNIX)
    while True:
        try:
            claim.bind(f"\0{_LAUNCHER}:{port}")
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            port += limits.DYNAMO_PORT_STEP
        else:
            return port, claim


def _set_defaults(**defaults: object) -> None:
    """Replaces defaults of SGLang's flags. The command line and a configuration file still win."""
    from sglang.srt.server_args import ServerArgs

    original = ServerArgs.add_cli_args

    def add_cli_args(parser: argparse.ArgumentParser) -> None:
        original(parser)
        parser.set_defaults(**defaults)

    ServerArgs.add_cli_args = staticmethod(add_cli_args)


class _Popen(subprocess.Popen[Any]):
    """Starts copies of the worker through this launcher. Dynamo runs one for each tokenizer worker, and each parses the flags again."""

    def __init__(self, args: Any, *more: Any, **options: Any) -> None:
        if isinstance(args, list) and args[1:3] == ["-m", _WORKER]:
            args = [args[0], "-m", _LAUNCHER, *args[3:]]
        super().__init__(args, *more, **options)


if __name__ == "__main__":
    _main()
