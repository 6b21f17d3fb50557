"""Tries to export a cache, so that RDMA cards can reach it. The node finds out whether they do."""

from __future__ import annotations

import logging
import mmap
import os
from collections.abc import Iterable, Sequence
from typing import Any

from .. import limits
from ..memory import DmaBuf
from . import drivers
from .layout import Memory

log = logging.getLogger("kvferry")

# Never freed: a peer may write a probe after its engine is closed, and torch would have given the memory to another tensor.
_probes: list[Any] = []


def attempt(regions: Sequence[Memory], device: Any, slots: int, replaceable: bool) -> list[Memory]:
    """Exports all regions, or notes in them why it exports none. Returns them, followed by the probe if they are exported.

    slots: of the ring.
    """
    why = _obstacle(regions, device, replaceable)
    if not why:
        try:
            probe = _export(regions, device, slots)
            log.info("the driver has exported the cache, so RDMA cards may reach it without the ring")
            return [*regions, probe]
        except OSError as e:
            why = str(e)
    log.log(logging.DEBUG if device is None else logging.INFO, "RDMA cards cannot reach the cache: %s", why)
    for region in regions:
        region.unexported = why
    return list(regions)


def whole_pages(ranges: Iterable[tuple[int, int]]) -> list[range]:
    """Returns the pages around (address, length) ranges, by address and without overlaps.

    Only ranges that share a page are joined. Others may be in different allocations, or have unmapped addresses between them.
    """
    found: list[range] = []
    for address, length in sorted(ranges):
        begin, end = address // mmap.PAGESIZE * mmap.PAGESIZE, -(-(address + length) // mmap.PAGESIZE) * mmap.PAGESIZE
        if found and begin < found[-1].stop:
            begin, end = found[-1].start, max(end, found.pop().stop)
        found.append(range(begin, end))
    return found


def _obstacle(regions: Sequence[Memory], device: Any, replaceable: bool) -> str:
    """Returns why a cache must not be exported, or nothing."""
    if device is None:
        return "the cache lies in the engine's ordinary memory"
    if os.environ.get("KVFERRY_STAGING") == "1":
        return "KVFERRY_STAGING is 1"
    if replaceable:
        return "the engine can replace the cache's memory, and the cards would keep the old one"
    if any(region.view is not None for region in regions):
        return "the cache's rows are not contiguous or not evenly spaced"
    if len(regions) == limits.REGIONS:
        return "the cache has so many regions that none is left for the probe"
    return ""


def _export(regions: Sequence[Memory], device: Any, slots: int) -> Memory:
    """Exports regions and a new probe, which it returns. Raises OSError, and then has changed nothing."""
    import torch

    driver, length = drivers.of(device), slots * limits.PROBE_BYTES
    spare = torch.empty(length + 2 * mmap.PAGESIZE, dtype=torch.uint8, device=device)  # so that no other tensor is in its pages
    probe = Memory(spare.data_ptr() + -spare.data_ptr() % mmap.PAGESIZE, length, spare)
    everything, exports = [*regions, probe], {}
    for pages in whole_pages((region.address, region.length) for region in everything):
        whole = DmaBuf(*driver.export(pages.start, len(pages)))
        if whole.offset % mmap.PAGESIZE:
            raise OSError(f"the driver has exported a page at offset {whole.offset}, want a multiple of {mmap.PAGESIZE}")
        for region in (region for region in everything if region.address in pages):
            exports[region] = DmaBuf(os.dup(whole.fd), whole.offset + region.address - pages.start, driver.pci)  # not inheritable
    _probes.append(spare)
    for region in everything:
        region.dmabuf = exports[region]
    for region in regions:
        region.probe = probe
    return probe
