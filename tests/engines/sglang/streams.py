"""Calls the backend as SGLang's queues do, on the simulated GPU, while forward passes are still queued. No server runs.

python -m engines.sglang.streams MODEL [CASE...]
"""

from __future__ import annotations

import os
import secrets
import sys
from typing import Any
from unittest import mock

import numpy
import torch
from sglang.srt.configs.model_config import ModelConfig
from sglang.srt.disaggregation.base.conn import KVPoll
from sglang.srt.disaggregation.utils import DisaggregationMode

from kvferry import Engine, Model, Rank, Room, Size
from kvferry.device import DeviceEngine
from kvferry.direct import DirectEngine
from kvferry.sglang import reach
from kvferry.sglang.cache import layout
from kvferry.sglang.receiver import Receiver
from kvferry.sglang.sender import Sender

from ..processes import free_ports
from . import engine
from .calls import until, wait
from .queues import LENGTH, PAGE, Server

SOURCE, TARGET = numpy.array([3, 4, 9]), numpy.array([7, 2, 5])
FLAGS = ["--device", "cuda", "--attention-backend", "triton", "--sampling-backend", "pytorch"]
# The name under which this SGLang gives a sender an event.
EVENT = "_early_send_wait_event" if engine.IS_0_5 else "_next_send_wait_event"


class OnGpu(Server):
    """A server whose pool names no GPU, as SGLang's do. Its thread has selected one."""

    device = "cuda"

    def __init__(self, mode: Any, path: str, bootstrap_port: int, overlaps: bool) -> None:
        self.model = ModelConfig.from_server_args(engine.start(path, FLAGS + ["--disable-overlap-schedule"] * (not overlaps)))
        self.overlaps, self.forward = overlaps, torch.cuda.Stream()
        super().__init__(mode, self.model, path, free_ports(1)[0], bootstrap_port)

    def compute(self, stream: Any, pages: Any, value: int) -> None:
        """Queues a pass that fills pages."""
        with torch.cuda.stream(stream):
            for buffer in (*self.pool.k_buffer, *self.pool.v_buffer):
                for page in pages:
                    buffer[page * PAGE : (page + 1) * PAGE].fill_(value)


class Cases:
    """Each case leaves work queued that KVFerry must wait for."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._prefills: dict[bool, OnGpu] = {}
        self.decode = OnGpu(DisaggregationMode.DECODE, path, 0, overlaps=True)

    def prefill(self, overlaps: bool = True) -> OnGpu:
        if overlaps not in self._prefills:
            self._prefills[overlaps] = OnGpu(DisaggregationMode.PREFILL, self._path, free_ports(1)[0], overlaps)
        return self._prefills[overlaps]

    def begin(self, prefill: OnGpu) -> tuple[Sender, Receiver, int]:
        """Returns both sides of a granted request, and the value that its rows are to have."""
        request = prefill.request(secrets.randbits(63) | 1)
        sender = prefill.side(Sender, request)
        self.decode.bootstrap_port = prefill.bootstrap_port
        receiver = self.decode.side(Receiver, request)
        receiver.send_metadata(TARGET, 1, [])
        until(sender, KVPoll.WaitingForInput)
        sender.init(len(SOURCE), 2)
        return sender, receiver, secrets.randbelow(1 << 20) + 1

    def check(self, sender: Sender, receiver: Receiver, value: int) -> None:
        until(receiver, KVPoll.Success)
        until(sender, KVPoll.Success)
        torch.cuda.synchronize()
        rows = [TARGET[token // PAGE] * PAGE + token % PAGE for token in range(LENGTH)]
        wrong = sum(int((buffer.cpu()[rows] != value).sum()) for buffer in (*self.decode.pool.k_buffer, *self.decode.pool.v_buffer))
        assert not wrong, f"rows are wrong in {wrong} elements"

    def early_chunk(self, stream: Any, with_event: bool) -> None:
        prefill = self.prefill()
        sender, receiver, value = self.begin(prefill)
        prefill.compute(torch.cuda.current_stream(), SOURCE[2:], value)
        prefill.compute(stream or prefill.forward, SOURCE[:2], value)
        if with_event:
            setattr(sender, EVENT, stream.record_event())
        sender.send(SOURCE[:2])
        sender.send(SOURCE[2:], [])
        self.check(sender, receiver, value)

    def given_event(self) -> None:
        """A chunk waits for the event that SGLang gives with it."""
        self.early_chunk(torch.cuda.Stream(), with_event=True)

    def no_event(self) -> None:
        """Without an event, every chunk but the last waits for the running pass. A release that renames the event is then still right."""
        self.early_chunk(None, with_event=False)

    def last_chunk(self) -> None:
        """With overlap scheduling, the last chunk does not wait for the next pass."""
        prefill = self.prefill()
        sender, receiver, value = self.begin(prefill)
        prefill.compute(torch.cuda.current_stream(), SOURCE, value)
        prefill.compute(prefill.forward, [20], value)
        sender.send(SOURCE, [])
        until(receiver, KVPoll.Success)
        assert not prefill.forward.query(), "the last chunk waited for a later pass"
        self.check(sender, receiver, value)

    def no_overlap(self) -> None:
        """Without overlap scheduling, as with pipeline stages, the last chunk too may come while it is computed."""
        prefill = self.prefill(overlaps=False)
        sender, receiver, value = self.begin(prefill)
        prefill.compute(prefill.forward, SOURCE, value)
        sender.send(SOURCE, [])
        self.check(sender, receiver, value)

    def earlier_writes(self) -> None:
        """At decode, a pass may still write for a finished request whose pages are given to this one."""
        prefill = self.prefill()
        self.decode.compute(self.decode.forward, TARGET, -1)
        sender, receiver, value = self.begin(prefill)
        prefill.compute(torch.cuda.current_stream(), SOURCE, value)
        sender.send(SOURCE, [])
        self.check(sender, receiver, value)

    def attach(self, replaceable: bool) -> tuple[Any, Any]:
        """Returns the engine of a server with only RDMA, and its tensors. There is no RDMA card, so it attaches to no node."""
        parts, _ = layout.describe(layout.Pools(self.decode.pool, []), self.decode.model, 0, Rank(), Size())
        model = Model("m", [part.component for part in parts])
        with mock.patch.dict(os.environ, KVFERRY_PROVIDERS="verbs"), mock.patch.object(Engine, "attach") as attach:
            made = reach.attach("", parts, [self.decode.forward], replaceable=replaceable, model=model)
        return made, attach.call_args.kwargs["tensors"]

    def direct(self) -> None:
        """Direct RDMA exports from the cache's own GPU, and passes pages to the node only after the forward pass."""
        with torch.cuda.device(2):
            direct, tensors = self.attach(replaceable=False)
        bus = torch.cuda.get_device_properties(self.decode.pool.k_buffer[0].device).pci_bus_id
        assert {layer.region.pci for tensor in tensors for layer in tensor.layers} == {f"0000:{bus:02x}:00.0"}
        assert isinstance(direct, DirectEngine)
        done = []
        direct._link.send = lambda message: done.append(self.decode.forward.query())
        self.decode.compute(self.decode.forward, TARGET, 1)
        direct.chunk(Room(1, 1, 60), LENGTH, last=True)
        wait(lambda: bool(done), "the chunk is not sent")
        assert done == [True], "the node got the pages before the GPU was done"

    def memory_saver(self) -> None:
        """Memory that SGLang can replace is not exported."""
        assert isinstance(self.attach(replaceable=True)[0], DeviceEngine)

    def refused_export(self) -> None:
        """If the node refuses exported memory, the cache moves through the ring. This node has no RDMA."""
        with mock.patch.dict(os.environ, KVFERRY_PROVIDERS="verbs"):
            parts, _ = layout.describe(layout.Pools(self.decode.pool, []), self.decode.model, 0, Rank(), Size())
            fields = {"role": "decode", "instance": "other", "model": Model("m", [part.component for part in parts]), "software": "test"}
            with reach.attach(self.decode.manager.engine._link._path, parts, [], replaceable=False, **fields) as made:
                assert isinstance(made, DeviceEngine) and made.connected


CASES = ("given_event", "no_event", "last_chunk", "no_overlap", "earlier_writes", "direct", "memory_saver", "refused_export")

if __name__ == "__main__":
    torch.cuda.set_device(1)
    cases, names = Cases(sys.argv[1]), sys.argv[2:] or CASES
    for name in names:
        getattr(cases, name)()
    print(f"{len(names)} orders of streams")
