"""Describes vLLM's cache tensors and blocks in KVFerry's terms."""
