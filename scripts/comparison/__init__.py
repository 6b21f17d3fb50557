"""Implements scripts/compare-libraries, whose commands are peers.py and flows.py. gpus.py has the form of peers for GPUs.

Each library of libraries.py gets a pair.py of processes, on the hosts of network.py. Each process is a worker.py, which
runs one of sides.py on a cache of shapes.py. network.py needs only the standard library.
"""
