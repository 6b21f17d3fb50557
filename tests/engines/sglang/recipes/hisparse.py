"""Decode ranks with HiSparse. Their pools lie on the simulated GPU and in pinned memory, behind SGLang's own coordinator and queue."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any
from unittest import mock

import numpy
import torch
from sglang.srt.configs.model_config import dsa_layer_skips_topk
from sglang.srt.model_executor import model_runner

from kvferry.device import gpu
from kvferry.sglang.receiver import Receiver

from . import expected, ranks

_pinned: list[Any] = []  # SGLang never unpins its pool, so that must not be freed


class Rank(ranks.Rank):
    device = "cuda"
    host_pages: Any  # of the request, as SGLang's kernel will read them

    def receive(self, address: str, prefix: int) -> None:
        """Allocates scattered pages on the host as SGLang does, and has SGLang's queue pass them on."""
        coordinator, row, length = self.coordinator, self.request.kv.req_pool_idx, len(self.places)
        host, page = coordinator.mem_pool_host, coordinator.mem_pool_host.page_size
        host.clear()
        pages = list(host.alloc(host.available_size() // page * page).view(-1, page))
        random.Random(length).shuffle(pages)
        host.free(torch.cat(pages))
        tables = coordinator.req_to_host_pool, coordinator.req_to_host_pool_allocated_len
        tables[0][row], tables[1][row] = -1, 0
        rows = host.alloc_paged_token_slots(*tables, row, 0, coordinator.host_token_len(length))
        queued = SimpleNamespace(
            req=self.request, kv_receiver=self._open(Receiver, address), metadata_buffer_index=ranks.METADATA_ROW["decode"],
            is_rebootstrap=False, pending_metadata=None,
        )  # fmt: skip
        with self.running(), mock.patch.object(type(self.pool), "clear_request_scoped_state", create=True):
            self.states = self.queue.state_transfer_payloads(self.request, total_prefix_len=0, seq_len=length)
            self.queue._publish_destination(
                queued, dst_kv_indices=rows, prefix_len=0, total_prefix_len=0, fill_len=length, metadata_buffer_preassigned=True
            )
            ready, arguments, options = queued.pending_metadata  # SGLang holds the send until the running pass has ended
            ready.synchronize()
            self.side.send_metadata(*arguments, **options)
        table = tables[0][row].cpu()
        self.host_pages = (table[table >= 0][::page] // page).numpy()
        self.pages = list((self.places[:: self.allocator.page_size] // self.allocator.page_size).numpy())
        assert list(self.host_pages) != self.pages, "the two tables of pages are equal, so a mix-up would pass"

    def _queue(self) -> Any:
        """Adds the coordinator, as SGLang's model runner makes it."""
        queue = super()._queue()
        own = {"enable_hisparse": True, "req_to_token_pool": self.requests, "token_to_kv_pool_allocator": self.allocator}
        runner = SimpleNamespace(**vars(self.runner) | own)
        with (
            mock.patch.object(model_runner, "get_dp_tp_group"),
            mock.patch.object(torch.distributed, "get_world_size", return_value=1),
            mock.patch("psutil.virtual_memory", return_value=SimpleNamespace(available=1 << 40, total=1 << 40)),  # SGLang keeps 10 GB free
        ):
            model_runner.ModelRunner.maybe_init_hisparse_coordinator(runner)
        self.coordinator = runner.hisparse_coordinator
        _pinned.append(self.coordinator)
        for name in "swa_req_ring", "full_to_swa_index_mapping", "size_swa":  # `begin` and the checker read these
            if not hasattr(self.allocator, name) and hasattr(self.allocator.logical_attn_allocator, name):
                setattr(self.allocator, name, getattr(self.allocator.logical_attn_allocator, name))
        self.on_host = set(self.coordinator.mem_pool_host.get_contiguous_buf_infos()[0])
        vars(queue.scheduler).update(
            enable_hisparse=True, hisparse_coordinator=self.coordinator, device_module=torch.cuda, forward_stream=torch.cuda.Stream()
        )
        queue.transfer_queue.enable_staging = False
        vars(queue).update(published_destinations=0, _num_published_destinations=0, _defer_publish=False, _storage=mock.Mock())
        return queue


@dataclass
class _OnHost(expected.Buffer):
    @property
    def rows(self) -> Any:
        return None if self.rank.coordinator.is_dsv4_hisparse else self.rank.coordinator.mem_pool_device

    @property
    def indices(self) -> Any:
        return numpy.asarray(self.rank.host_pages, numpy.int64)


class Transfer(expected.Transfer):
    """Checks copies of the buffers that lie on the GPU."""

    def __init__(self, prefill: Sequence[ranks.Rank], decode: Sequence[Rank], *args: Any, **more: Any) -> None:
        self._copies: list[tuple[Any, torch.Tensor]] = []
        super().__init__(prefill, decode, *args, **more)
        for copy, real in self._copies:
            real.copy_(torch.from_numpy(copy))
        self._small = [tensor.view(torch.uint8) for rank in decode for tensor in rank.coordinator.mem_pool_device.kv_buffer]
        for tensor in self._small:
            tensor.zero_()
        torch.cuda.synchronize()

    def check(self) -> int:
        for copy, real in self._copies:
            copy[:] = real.cpu().numpy()
        assert self._small and not any(tensor.cpu().any() for tensor in self._small), "the GPU's small pool has changed"
        return super().check()

    def _listed(self, rank: ranks.Rank) -> dict[tuple[str, bool], list[expected.Buffer]]:
        found = super()._listed(rank)
        if isinstance(rank, Rank):
            found = {key: [self._readable(buffer) for buffer in buffers] for key, buffers in found.items()}
        return found

    def _readable(self, buffer: expected.Buffer) -> expected.Buffer:
        rank = buffer.rank
        if buffer.address in rank.on_host:
            return _OnHost(**vars(buffer))
        is_indexer = buffer.kind == "dsa" and not buffer.draft and rank.requests.mamba_pool is None
        if is_indexer and dsa_layer_skips_topk(rank.config.hf_config, rank.pool.start_layer + buffer.number):
            buffer.bytes = numpy.empty(0, numpy.uint8)  # nothing reads these keys
        elif len(buffer.bytes):
            real, buffer.bytes = gpu._tensor_at(buffer.address, len(buffer.bytes), "cuda"), numpy.empty(len(buffer.bytes), numpy.uint8)
            self._copies.append((buffer.bytes, real))
        return buffer
