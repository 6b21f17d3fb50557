"""Implements `make serve`. tests/engines shares the installation of engines and the handling of processes.

The package runs under the system's Python, before any environment exists, so it uses only the standard library.
processes.py and sglang_cpu.py are links to files that the wheel carries for its selftest.
"""
