"""Executes a program that receives SIGTERM when its parent exits for any reason.

python leash.py PARENT PROGRAM ARGUMENT...

This is a separate script because code that runs between fork and exec in an engine could
deadlock on a lock that another thread held.
"""

import ctypes
import os
import signal
import sys

PR_SET_PDEATHSIG = 1

if __name__ == "__main__":
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
    if os.getppid() != int(sys.argv[1]):  # the parent has already exited
        sys.exit()
    os.execv(sys.argv[2], sys.argv[2:])
