"""Checks an installation, and prints a report that can be sent to others: python -m kvferry.selftest

Two processes each attach an engine to a separate node and transfer rooms. Prefill's memory is
generated from a seed, so decode can verify every byte. With --engine, the subpackage engines runs real servers instead.
"""
