"""Checks an installation on its hardware, and prints a report that can be sent to others: python -m kvferry.selftest

The command's process decides, and never loads a GPU's driver. It starts a node for each side, and a process for each rank.
Prefill's cache is generated from a seed, so decode can compare every byte.

    command     runs the test, and ends every process
    steps       what is tried, on one host or between two. `trial` moves caches for it, and `verdicts` judges
    links       the same for the paths from GPU to GPU, whose faults may end a rank. `link_verdicts` judges
    side        the node and the ranks of one role. `remote` stands for those of another host
    rank        the process of a rank, with its `cache`, `rooms` and `speed`

With --engine, the subpackage engines runs real servers instead.
"""
