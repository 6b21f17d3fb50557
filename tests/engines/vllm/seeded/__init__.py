"""Seeded traffic through vLLM's real scheduler and KVFerry's real connector, with an oracle for every row.

It needs no node, no server and no GPU. A seed chooses two servers and their traffic, and moves three clocks of each rank apart:
its worker receives a step, its GPU runs the step, and the scheduler gets the output.

The servers vary in their roles, their kind of cache, a draft model, another connector, and steps that fail.

world.py has the clients and routers, server.py the engine core, rank.py a worker, gpu.py its memory, nodes.py the nodes, and
store.py another connector whose loads fail. mutants.py plants mistakes, each of which the oracle must notice.
"""

from collections import Counter

# How often each case has occurred. A run that lacks an important one proves nothing, and fails.
SEEN: Counter[str] = Counter()


class Wrong(Exception):
    """A row is wrong, or KVFerry has allowed something that can make it so."""


class Lost(Exception):
    """A good request has failed or hangs, or blocks stay in use."""


class Crashed(Exception):
    """vLLM has crashed by a fault of its own, which ends the run early."""
