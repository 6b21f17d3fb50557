"""Checks KVFerry's behaviour in a real engine: python -m kvferry.selftest --engine vllm|sglang

It uses only the engine's command line, HTTP API and metrics, so that it also runs on a release that KVFerry does not know.
"""
