"""Runs functions in forks of a process that has imported torch, which saves seconds for each. It must not have used the device."""

from __future__ import annotations

import ctypes
import faulthandler
import os
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable

# A fork that runs this long hangs. The slowest needs a few seconds on a busy machine.
LIMIT_S = 120
_PR_SET_PDEATHSIG = 1


def forked(function: Callable[[], object], limit: int = LIMIT_S) -> Callable[[], str]:
    """Starts a function in a fork. Returns a function that waits for it, and returns how it failed, or "" if it did not."""
    report = tempfile.TemporaryFile("w+")  # noqa: SIM115 - `wait` closes it
    sys.stdout.flush()
    child = os.fork()
    if not child:
        try:
            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
            faulthandler.register(signal.SIGALRM, report, chain=True)  # shows where it hangs, and then dies of the signal
            signal.alarm(limit)
            function()
        except BaseException:
            traceback.print_exc(file=report)
        finally:
            report.flush()
            sys.stdout.flush()
            os._exit(0)

    def wait() -> str:
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        with report:
            report.seek(0)
            return report.read() + (f"the process died of {signal.Signals(-code).name}" if code < 0 else f"exit code {code}" * bool(code))

    return wait
