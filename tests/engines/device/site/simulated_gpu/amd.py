"""Turns the devices into AMD's, as far as KVFerry can tell."""

from __future__ import annotations

import torch

from . import runtime


def pretend() -> None:
    """Makes torch pose as a build for ROCm, and the runtime follow HIP. Call it before KVFerry uses a device."""
    torch.cuda.init()  # a build for ROCm would look for AMD's libraries
    torch.version.hip = "7.2.0"
    runtime.change(vendor="amd")
