"""Launchers for NVIDIA Dynamo's workers. Its vLLM worker needs none."""
