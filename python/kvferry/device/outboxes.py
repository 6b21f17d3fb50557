"""The outboxes that an engine has made or mapped, and the thread that does so. See Outbox in engine.proto."""

from __future__ import annotations

import ctypes
import hashlib
import logging
import os
from typing import Any

from .. import codes, limits
from ..client import encoding
from ..client.connection import Connection
from . import gpu, sharing
from .copier import Copier, Copy
from .sharing import Mapping

log = logging.getLogger("kvferry")


class Outboxes:
    """Makes, maps and unmaps on a thread of its own, because those calls may hang in the driver, and orders must go on."""

    def __init__(self, device: Any, slot_bytes: int, slots: int) -> None:
        """Starts the thread. slots: of the ring. Raises OSError and RuntimeError."""
        self._slot_bytes, self._twins = slot_bytes, max(limits.TWINS_LEAST, int(slots * limits.TWINS_PER_SLOT))
        self._driver = sharing.of(device)
        self._mapped: dict[int, Mapping] = {}  # by the number of their Map. Each attachment has a new dictionary
        self._has_made = False
        self._thread = Copier(device, (), lambda copy, error: copy.end(error))

    def map(self, order: Any, descriptor: int | None, connection: Connection) -> None:
        """Queues a Map, and takes ownership of its descriptor."""
        mapped, makes = self._mapped, not order.HasField("outbox")
        probe = ctypes.create_string_buffer(os.urandom(limits.PROBE_BYTES), limits.PROBE_BYTES)
        found: list[Mapping] = []
        refusals: list[Exception] = []

        def begin() -> None:
            try:
                found.append(self._make(order.fabric) if makes else self._driver.map(order.outbox.bytes, order.outbox.handle, descriptor))
                ends = found[0].address + found[0].length - len(probe), ctypes.addressof(probe)
                gpu.copy(*(ends if makes else ends[::-1]), len(probe), self._thread.queue)
            except (OSError, RuntimeError) as e:  # the node reports it
                refusals.append(e)
            finally:
                if descriptor is not None:
                    os.close(descriptor)

        def end(error: Exception | None) -> None:
            name, error = hashlib.sha256(probe.raw).digest(), error or next(iter(refusals), None)
            if error is None and not makes and name != order.outbox.name:
                error = OSError(codes.Coded("the driver has mapped other bytes than prefill's", codes.OTHER_BYTES))
            try:
                if error is None:
                    mapped[order.id] = found[0]
                    connection.map(order.id, found[0].address, found[0].length - len(probe))
                    made = self._describe(found[0], name, order.fabric) if makes else None
                    connection.send_with(encoding.mapped(order.id, made), found[0].descriptor)
                else:
                    reason = codes.Coded(str(error) or repr(error), codes.of(next(iter(error.args), None)))
                    connection.send(encoding.mapped(order.id, None, reason))
                    _unmap(*found)
            finally:
                if found and found[0].descriptor is not None:
                    os.close(found[0].descriptor)

        self._thread.put(Copy(begin, end))

    def unmap(self, number: int, connection: Connection) -> None:
        """Queues the unmapping of an outbox."""
        mapping = self._mapped.pop(number, None)

        def run() -> None:
            connection.unmap(number)  # if the node is wrong, a copy still uses it
            _unmap(*filter(None, [mapping]))

        self._thread.put(Copy(run, lambda error: None))

    def retire(self) -> None:
        """Queues the unmapping of all outboxes, also of those whose Map is under way. No copy may be using them."""
        mapped, self._mapped = self._mapped, {}
        self._thread.put(Copy(lambda: _unmap(*mapped.values()), lambda error: None))

    def close(self) -> None:
        """Stops the thread after what is queued."""
        self._thread.close()

    def _make(self, fabric: bool) -> Mapping:
        if self._has_made and self._driver.keeps:
            raise OSError("the driver cannot free the outbox of an earlier attachment: restart the server to get a new one")
        length = self._twins * self._slot_bytes + limits.PROBE_BYTES
        spare = limits.OUTBOX_SPARE_AGAIN_BYTES if self._has_made else limits.OUTBOX_SPARE_BYTES
        if (free := gpu.free_bytes()) < length + spare:
            wanted = (length + spare) >> 20
            text = f"free memory of the GPU: got {free >> 20} MiB, want {wanted}: give the cache less, or lower KVFERRY_RING_MIB"
            raise OSError(codes.Coded(text, codes.NO_GPU_MEMORY))
        mapping, self._has_made = self._driver.make(length, fabric), True
        return mapping

    def _describe(self, made: Mapping, name: bytes, fabric: bool) -> dict[str, Any]:
        kept = self._driver.keeps
        return {"name": name, "bytes": made.length, "slots": self._twins, "handle": made.handle, "fabric": fabric, "kept": kept}


def _unmap(*mappings: Mapping) -> None:
    for mapping in mappings:
        try:
            mapping.undo.close()
        except (OSError, RuntimeError) as e:
            log.warning("cannot unmap an outbox, so prefill's GPU lacks %d MiB until this server ends: %s", mapping.length >> 20, e)
