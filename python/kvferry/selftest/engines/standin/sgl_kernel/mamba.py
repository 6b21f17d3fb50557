"""Stands in for the Mamba kernels of sglang-kernel: SGLang imports them, and no model here needs them."""

from . import __getattr__ as __getattr__
