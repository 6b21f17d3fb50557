"""Calls the backend as SGLang's queues do, on the simulated GPU, while forward passes are still queued. No server runs.

python -m engines.sglang.streams MODEL [CASE...]
"""

from __future__ import annotations

import secrets
import sys
from dataclasses import replace
from typing import Any
from unittest import mock

import numpy
import torch
from sglang.srt.configs.model_config import ModelConfig
from sglang.srt.disaggregation.base.conn import KVPoll
from sglang.srt.disaggregation.utils import DisaggregationMode
from simulated_gpu import runtime

from kvferry import Model, node
from kvferry.sglang import features, reach, versions
from kvferry.sglang.cache import layout
from kvferry.sglang.cache.part import Pools
from kvferry.sglang.cache.place import Place
from kvferry.sglang.receiver import Receiver
from kvferry.sglang.sender import Sender

from ..processes import free_ports
from . import engine
from .queues import LENGTH, PAGE, Server, until, wait

SOURCE, TARGET = numpy.array([3, 4, 9]), numpy.array([7, 2, 5])
FLAGS = ["--device", "cuda", "--attention-backend", "triton", "--sampling-backend", "pytorch"]
# The name under which this SGLang gives a sender an event.
EVENT = "_early_send_wait_event" if engine.IS_0_5 else "_next_send_wait_event"


class OnGpu(Server):
    """A server whose pool names no GPU, as SGLang's do. Its thread has selected one."""

    device = "cuda"

    def __init__(self, mode: Any, path: str, bootstrap_port: int, overlaps: bool, tested: bool = False) -> None:
        """tested: the plug-in knows this version of SGLang."""
        self.model = ModelConfig.from_server_args(engine.start(path, FLAGS + ["--disable-overlap-schedule"] * (not overlaps)))
        self.overlaps, self.forward = overlaps, torch.cuda.Stream()
        verdict = features.verdict() if tested else replace(features.verdict(), version="9.9")
        with mock.patch.object(versions, "verdict", return_value=verdict):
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
        wait(lambda: receiver.poll() in (KVPoll.Success, KVPoll.Failed), "the receiver does not end")
        cause = receiver.room.cause
        is_corrupt = cause is not None and cause.kind == "corrupt"  # a pass has run between the sum and the copy
        assert not is_corrupt, f"rows are wrong, as the checksums show: {cause}"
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
        spins = runtime.spins()
        self.early_chunk(None, with_event=False)
        assert runtime.spins() == spins, "a thread spins"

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

    def late_numbers(self) -> None:
        """SGLang may pass page numbers that it is still copying from the GPU. The scheduler does not wait for them, but the chunk does."""
        prefill, stream = self.prefill(), torch.cuda.current_stream()
        sender, receiver, value = self.begin(prefill)
        assert sender.supports_host_tensor_indices
        numbers, host = torch.tensor(SOURCE, device="cuda"), torch.tensor([30, 31, 32]).pin_memory()
        prefill.compute(stream, SOURCE, value)
        host.copy_(numbers, non_blocking=True)
        spins = runtime.spins()
        sender.send(host[:2], indices_event=stream.record_event())
        sender.send(host[2:], [], indices_event=stream.record_event())
        self.check(sender, receiver, value)
        assert runtime.spins() == spins, "a thread spins"

    def late_pages(self) -> None:
        """The event of the page numbers also stands for the pages, here with numbers that are valid already."""
        prefill, stream = self.prefill(), torch.cuda.current_stream()
        sender, receiver, value = self.begin(prefill)
        prefill.compute(stream, SOURCE, value)
        sender.send(SOURCE, [], indices_event=stream.record_event())
        self.check(sender, receiver, value)

    def early_numbers(self) -> None:
        """SGLang may copy a last chunk's page numbers before its pass. The chunk then waits for nothing that is queued after that."""
        prefill, stream = self.prefill(), torch.cuda.current_stream()
        sender, receiver, value = self.begin(prefill)
        copied = stream.record_event()
        prefill.compute(stream, SOURCE, value)
        stream.synchronize()
        prefill.compute(stream, [20], value)
        sender.send(SOURCE, [], indices_event=copied)
        until(receiver, KVPoll.Success)
        assert not stream.query(), "the last chunk waited for the launch of a later pass"
        self.check(sender, receiver, value)

    def two_events(self) -> None:
        """A chunk that has an event of its own waits for that too."""
        prefill, stream = self.prefill(), torch.cuda.Stream()
        sender, receiver, value = self.begin(prefill)
        prefill.compute(stream, SOURCE, value)
        setattr(sender, EVENT, stream.record_event())
        sender.send(SOURCE, [], indices_event=torch.cuda.current_stream().record_event())
        self.check(sender, receiver, value)

    def no_overlap(self) -> None:
        """Without overlap scheduling, as with pipeline stages, the last chunk too may come while it is computed."""
        prefill = self.prefill(overlaps=False)
        sender, receiver, value = self.begin(prefill)
        assert not sender.supports_host_tensor_indices, "with stages, SGLang would send the last chunk without its metadata"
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

    def tested(self) -> None:
        """A tested SGLang 1.0 orders its passes itself. Neither the grant nor a chunk without an event waits for the running one."""
        if engine.IS_0_5:
            return
        prefill = OnGpu(DisaggregationMode.PREFILL, self._path, free_ports(1)[0], overlaps=True, tested=True)
        with mock.patch.object(self, "decode", OnGpu(DisaggregationMode.DECODE, self._path, 0, overlaps=True, tested=True)):
            self.decode.compute(self.decode.forward, [20], -1)
            sender, receiver, value = self.begin(prefill)
            assert not self.decode.forward.query(), "the grant waited for decode's step"
            prefill.compute(torch.cuda.current_stream(), SOURCE, value)
            prefill.compute(prefill.forward, [20], value)
            sender.send(SOURCE[:2])
            sender.send(SOURCE[2:], [])
            until(receiver, KVPoll.Success)
            assert not prefill.forward.query(), "a chunk waited for the next chunk's pass"
            self.check(sender, receiver, value)

    def attach(self, replaceable: bool) -> Any:
        """Attaches decode's pool once more, and returns the message that the node has accepted."""
        parts, _ = layout.describe(Pools(self.decode.pool), [], self.decode.model, 0, Place())
        model, socket = Model("m", [part.component for part in parts]), node.for_server("127.0.0.1", free_ports(1)[0])
        with reach.attach(socket, parts, [], replaceable=replaceable, role="decode", instance="other", model=model, software="t") as made:
            return made._link._attach.attach

    def exported(self) -> None:
        """Each buffer is exported from the cache's own GPU, and a node without RDMA accepts the engine too."""
        with torch.cuda.device(2):
            devices = self.attach(replaceable=False).devices
        buffers = [*self.decode.pool.k_buffer, *self.decode.pool.v_buffer]
        assert {device.address for device in devices[:-1]} == {buffer.data_ptr() for buffer in buffers}
        assert {device.pci for device in devices} == {f"0000:{torch.cuda.get_device_properties(buffers[0].device).pci_bus_id:02x}:00.0"}

    def memory_saver(self) -> None:
        """Memory that SGLang can replace without a call of the manager is not exported."""
        message = self.attach(replaceable=True)
        assert not message.devices and "can replace" in message.ring.unexported


CASES = (
    *("given_event", "no_event", "last_chunk", "late_numbers", "late_pages", "early_numbers", "two_events", "no_overlap"),
    *("earlier_writes", "tested", "exported", "memory_saver"),
)

if __name__ == "__main__":
    torch.cuda.set_device(1)
    cases, names = Cases(sys.argv[1]), sys.argv[2:] or CASES
    for name in names:
        getattr(cases, name)()
    print(f"{len(names)} orders of streams")
