"""Finds the RDMA card that vLLM's mapping gives to a GPU."""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping

log = logging.getLogger("kvferry")

MAPPING = "VLLM_GPU_NIC_PCIE_MAPPING"

_ADDRESS = re.compile(r"(?:(?:0x)?([0-9a-f]+):)?(?:0x)?([0-9a-f]+):(?:0x)?([0-9a-f]+)\.([0-9a-f]+)")


def of(gpu: str, environment: Mapping[str, str]) -> list[str]:
    """Returns the PCI address of a GPU's card, or none. gpu: its own address, or "" without a GPU. Raises ValueError."""
    entries = [entry.partition("=") for entry in environment.get(MAPPING, "").split(",") if entry.strip()]
    if not gpu or not entries:
        return []
    cards = {_normal(own): _normal(card) for own, _, card in entries}
    if gpu not in cards:
        log.warning("%s has no entry for GPU %s, so that GPU uses its nearest NICs", MAPPING, gpu)
        return []
    return [cards[gpu]]


def _normal(address: str) -> str:
    """Returns an address as sysfs writes it. Like vLLM, it takes numbers of any width, and no domain for domain 0."""
    found = _ADDRESS.fullmatch("".join(address.lower().split()))
    if found is None:
        raise ValueError(f"{MAPPING}: got {address!r} in place of a PCI address, want GPU=NIC,... such as 0000:17:00.0=0000:18:00.0")
    return "{:04x}:{:02x}:{:02x}.{:x}".format(*(int(number, 16) for number in found.groups("0")))
