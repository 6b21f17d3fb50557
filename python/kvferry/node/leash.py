"""Executes a program that receives SIGUSR1 when its parent exits for any reason. A node then stops, as `Node.Orphan` describes.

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
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])  # until the node asks for it: a Go program would drop it
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGUSR1)
    if os.getppid() != int(sys.argv[1]):  # the parent has already exited
        sys.exit()
    os.execv(sys.argv[2], sys.argv[2:])
