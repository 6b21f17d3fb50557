"""Starts a test's programs in the way of `make serve`."""

from serve import processes
from serve.processes import free_ports as free_ports


class Process(processes.Process):
    """A program whose log may have the complaints of the simulated GPU."""

    ERRORS = processes.Process.ERRORS + "|simulated GPU: "
