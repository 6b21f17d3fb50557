"""Runs the selftest, ends every process that it has started, and prints the report."""

from __future__ import annotations

import contextlib
import logging
import shutil
import tempfile
import traceback
from pathlib import Path

from . import remote, signals, steps, versions
from .addresses import Address
from .engines import processes
from .report import Failure, Finding, Report, public, show
from .side import Side


def main(device: str, timed: bool, own: Address | None, peer: Address | None, hisparse: bool = False) -> int:
    """Returns the exit code: 1 if anything has failed, and otherwise 0. own, peer: for a test between two hosts."""
    report, logs = Report(), None
    logging.getLogger("kvferry").addHandler(logging.NullHandler())
    processes.adopt_orphans()
    with contextlib.ExitStack() as stack:
        try:
            try:
                signals.catch()
                report.add(Finding(f"KVFerry selftest: {versions.line()}"))
                logs = Path(tempfile.mkdtemp(prefix="kvferry-selftest-"))
                folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvferry-", ignore_cleanup_errors=True)))
                stack.callback(processes.end_orphans)
                _run(report, stack, device, timed, own, peer, folder, logs, hisparse)
            finally:
                signals.ignore()
        except (Exception, KeyboardInterrupt) as error:
            with contextlib.suppress(OSError):  # nobody reads the output
                report.add(_explain(error, logs))
    with contextlib.suppress(OSError):
        if logs is not None and report.failed and any(logs.iterdir()):
            show(f"The logs are in {logs}")
        elif logs is not None:
            shutil.rmtree(logs)
        show(public(report.findings))
    return int(report.failed)


def _run(
    report: Report,
    stack: contextlib.ExitStack,
    device: str,
    timed: bool,
    own: Address | None,
    peer: Address | None,
    folder: Path,
    logs: Path,
    hisparse: bool,
) -> None:
    if own is None:
        steps.on_one_host(report, Side("prefill", device, folder, logs), Side("decode", device, folder, logs), timed, hisparse)
        return
    role = "decode" if peer is None else "prefill"
    side, mail = Side(role, device, folder, logs, own), remote.meet(report, role, own, peer, folder, logs)
    if peer is None:
        remote.follow(report, mail, side, timed)
        return
    decode = remote.Remote(report, mail, peer)
    stack.callback(decode.end)  # after the last finding
    steps.between_hosts(report, side, decode, timed)


def _explain(error: BaseException, logs: Path | None) -> Finding:
    """Returns the finding for an exception that has ended the test."""
    if isinstance(error, Failure):
        return Finding(error.text, error.detail, "failure")
    if isinstance(error, KeyboardInterrupt):
        return Finding("the selftest was interrupted", level="failure")
    if logs is not None:
        with contextlib.suppress(OSError):
            (logs / "selftest.log").write_text(traceback.format_exc())
    return Finding(f"the selftest cannot go on after {type(error).__name__}", str(error), "failure")
