"""Moves the state of linear attention and convolutions between SGLang's own pools, also between different numbers of ranks.

Each rank's expected data is sliced from whole-model tensors, the way SGLang's layers split their weights.
"""

from __future__ import annotations

import os
import secrets
import time
from types import SimpleNamespace
from typing import Any, Literal
from unittest import mock

import torch
from sglang.srt.mem_cache.memory_pool import HybridLinearKVPool, HybridReqToTokenPool, MHATokenToKVPool
from sglang.srt.runtime_context import get_parallel

from kvferry import Engine, Model, Pages, Prefill, Rank, Size, State
from kvferry.sglang import features, reach
from kvferry.sglang.cache import layout, listed
from kvferry.sglang.cache.part import Pools
from kvferry.sglang.cache.place import Place
from kvferry.sglang.pool import InRegions

from . import engine
from .engine import shared
from .hybrids import MODELS, UNKNOWN, Hybrid

LENGTH = 40
PAGE = 16
PAGES = {"prefill": [3, 1, 2], "decode": [2, 4, 1]}
SLOTS = {"prefill": 5, "decode": 2}
HEADS, HEAD_SIZE = 4, 8
WAIT_S = 20
# Tensor- and pipeline-parallel sizes of prefill and decode.
SIZES = [(Size(), Size()), (Size(tp=2), Size()), (Size(), Size(tp=2)), (Size(pp=2), Size())]

Rows = dict[str, torch.Tensor]


class Whole:
    """One request's cache for the whole, unsharded model."""

    def __init__(self, model: Hybrid) -> None:
        with get_parallel().override(**widths(1)):
            parameters = model.config.mamba2_cache_params
        self.model, self.layers, self.state_layers = model, list(model.config.full_attention_layer_ids), list(parameters.layers)
        inputs = parameters.shape.conv[0][0 if model.inputs_first else 1]
        self.keys = {layer: torch.randn(2, LENGTH, HEADS, HEAD_SIZE, dtype=torch.bfloat16) for layer in self.layers}
        self.inputs = {
            layer: [
                torch.randn(channels, inputs, dtype=parameters.dtype.conv) for channels in model.channels or [parameters.shape.conv[0][0]]
            ]
            for layer in self.state_layers
        }
        self.matrices = {layer: torch.randn(parameters.shape.temporal, dtype=parameters.dtype.temporal) for layer in self.state_layers}

    def of(self, layer: int, rank: int, ranks: int) -> tuple[torch.Tensor, torch.Tensor]:
        """Returns a rank's share of a layer's state: the convolution inputs and the matrices."""
        parts = [part if number in self.model.copied else part.chunk(ranks)[rank] for number, part in enumerate(self.inputs[layer])]
        inputs, matrices = torch.cat(parts), self.matrices[layer]
        return inputs.T if self.model.inputs_first else inputs, matrices.chunk(ranks)[rank] if matrices.numel() else matrices


def attached(socket: str, parts: list[Any], staged: bool, **options: Any) -> Engine:
    """Attaches parts as the plug-in does. staged: through a ring, as if they were on a GPU."""
    with mock.patch.dict(os.environ, KVFERRY_STAGING=str(int(staged)), KVFERRY_RING_MIB="8"):
        return reach.attach(socket, parts, (), replaceable=False, **options)


class Server:
    """One rank of a server."""

    def __init__(
        self, name: str, model: Hybrid, role: Literal["prefill", "decode"], socket: str, rank: Rank, size: Size, staged: bool
    ) -> None:
        self.role, self.rank, self.size, config = role, rank, size, model.config
        count = config.num_hidden_layers
        here = range(rank.pp * count // size.pp, (rank.pp + 1) * count // size.pp)
        with get_parallel().override(**widths(size.tp)):
            parameters = config.mamba2_cache_params
            with InRegions():
                requests = HybridReqToTokenPool(
                    size=4, mamba_size=7, mamba_spec_state_size=4, device="cpu", enable_memory_saver=False, **{engine.ROW_WIDTH: 64},
                    cache_params=parameters, mamba_layer_ids=[layer for layer in parameters.layers if layer in here],
                    enable_mamba_extra_buffer=False,
                )  # fmt: skip
            self.mamba = requests.mamba_pool
            self.pool: Any = HybridLinearKVPool(
                size=128, dtype=torch.bfloat16, page_size=PAGE, head_num=HEADS // size.tp, head_dim=HEAD_SIZE, device="cpu",
                full_attention_layer_ids=[layer for layer in config.full_attention_layer_ids if layer in here],
                mamba_pool=self.mamba, full_kv_pool_class=shared(MHATokenToKVPool),
            )  # fmt: skip
            described = SimpleNamespace(
                hf_config=config, is_draft_model=False, linear_attn_registry_result=None, get_total_num_kv_heads=lambda: HEADS
            )
            buffers = listed.buffers(engine.listed(self.pool, count, requests))
            parts, facts = layout.describe(Pools(self.pool, self.mamba), buffers, described, 0, Place(rank, size))
        held = [part for part in parts if part.arrays]
        kept = Model(name, [part.component for part in parts], facts=facts)
        self.engine = attached(
            socket, held, staged, role=role, instance=f"{name}-{role}", model=kept, software="test", rank=rank, size=size
        )

    def pages_from(self, token: int) -> list[Pages]:
        """Returns the request's pages that start at or after a token, if the rank has any."""
        pages = PAGES[self.role][-(-token // PAGE) :]
        return [Pages(pages, token)] if pages and self.pool.full_kv_pool.layer_num else []

    def tensors(self) -> list[torch.Tensor]:
        """Returns all cache tensors of the rank."""
        pool, cache = self.pool.full_kv_pool, self.mamba.mamba_cache
        return [*pool.k_buffer, *pool.v_buffer, *cache.conv, cache.temporal]

    def rows(self, whole: Whole, first: int = 0) -> list[tuple[torch.Tensor, torch.Tensor]]:
        """Returns views of the request's state and of its rows from token `first` on, each with its expected content."""
        tokens = torch.arange(first, LENGTH)
        places = torch.tensor(PAGES[self.role])[tokens // PAGE] * PAGE + tokens % PAGE
        tp, ranks, slot = self.rank.tp, self.size.tp, SLOTS[self.role]
        found = []
        for layer, number in self.pool.full_attention_layer_id_mapping.items():
            for buffers, rows in zip((self.pool.full_kv_pool.k_buffer, self.pool.full_kv_pool.v_buffer), whole.keys[layer], strict=True):
                found += [(buffers[number][place], row) for place, row in zip(places, rows[first:].chunk(ranks, 1)[tp], strict=True)]
        for number, layer in enumerate(self.mamba.mamba_layer_ids):
            inputs, matrices = whole.of(layer, tp, ranks)
            found += [(self.mamba.mamba_cache.conv[0][number, slot], inputs), (self.mamba.mamba_cache.temporal[number, slot], matrices)]
        return found


def widths(ranks: int) -> dict[str, int]:
    """Returns the parallel sizes that SGLang's configurations read."""
    sharing = {} if features.installed() == "0.5.21" else {"enable_cp_tp_group_sharing": False}
    return {"tp_size": ranks, "attn_tp_size": ranks, "attn_dp_size": 1, "attn_cp_size": 1, **sharing}


def servers(name: str, model: Hybrid, role: Literal["prefill", "decode"], socket: str, size: Size, staged: bool) -> list[Server]:
    """Returns all ranks of a server."""
    return [Server(name, model, role, socket, Rank(pp=pp, tp=tp), size, staged) for pp in range(size.pp) for tp in range(size.tp)]


def move(name: str, model: Hybrid, sockets: list[str], sizes: tuple[Size, Size], staged: bool, prefix: int = 0) -> int:
    """Moves a request between two servers, and checks every byte. Returns how many bytes belong to it.

    prefix: the number of tokens that decode already has. It does not have their state.
    """
    name = f"{name}-{'-'.join(f'{size.pp}x{size.tp}' for size in sizes)}-{staged}-{prefix}"
    whole = Whole(model)
    prefill, decode = (
        servers(name, model, role, socket, size, staged) for role, socket, size in zip(("prefill", "decode"), sockets, sizes, strict=True)
    )
    for server in prefill:
        for tensor in server.tensors():
            tensor.fill_(77)
        for place, rows in server.rows(whole):
            place.copy_(rows)
    transfer(name, prefill, decode, prefix)
    compared = 0
    for server in decode:
        for place, rows in server.rows(whole, prefix):
            assert torch.equal(place, rows), f"{name}, rank {server.rank}: bytes differ"
            compared += rows.nbytes
            place.zero_()
        assert not any(tensor.any() for tensor in server.tensors()), f"{name}, rank {server.rank}: bytes outside the request were written"
    for server in prefill + decode:
        server.engine.close()
    return compared


def transfer(name: str, prefill: list[Server], decode: list[Server], prefix: int) -> None:
    """Moves a request."""
    room = secrets.randbits(63) | 1
    sent = [server.engine.open(room, length=LENGTH) for server in prefill]
    got = [
        server.engine.receive(room, Prefill(), length=LENGTH, prefix=prefix, pages=server.pages_from(prefix), slot=SLOTS["decode"])
        for server in decode
    ]
    for server, opened in zip(prefill, sent, strict=True):
        server.engine.chunk(opened, LENGTH, server.pages_from(0), slot=SLOTS["prefill"], last=True)
    for received in got:
        assert received.wait(WAIT_S) and received.state is State.COMPLETE, f"{name}: {received}"


def move_alike(name: str, model: Hybrid, sockets: list[str], staged: bool) -> int:
    """Moves a request between servers of equal size, rank to corresponding rank. Returns how many bytes are compared."""
    prefill, decode = (
        servers(f"{name}-{staged}", model, role, socket, Size(tp=2), staged)
        for role, socket in zip(("prefill", "decode"), sockets, strict=True)
    )
    for server in prefill:
        for tensor in server.tensors():
            tensor.view(torch.uint8).random_()
    transfer(name, prefill, decode, 0)
    compared = 0
    for ours, theirs in zip(prefill, decode, strict=True):
        for sent, got in zip(ours.mamba.mamba_cache.conv, theirs.mamba.mamba_cache.conv, strict=True):
            source, target = sent[:, SLOTS["prefill"]].view(torch.uint8), got[:, SLOTS["decode"]].view(torch.uint8)
            assert torch.equal(source, target), f"{name}, rank {ours.rank}: bytes differ"
            compared += source.nbytes
        ours.engine.close()
        theirs.engine.close()
    return compared


def refused(name: str, model: Hybrid, sockets: list[str]) -> str:
    """Starts servers that cannot work together, and returns why not."""
    prefill, decode = (
        servers(f"{name}-refused", model, role, socket, size, False)
        for role, socket, size in zip(("prefill", "decode"), sockets, (Size(tp=2), Size()), strict=True)
    )
    until = time.monotonic() + WAIT_S
    while not decode[0].engine.pairs:
        assert time.monotonic() < until, "the servers did not find each other"
        time.sleep(0.01)
    (pair,) = decode[0].engine.pairs.values()
    for server in prefill + decode:
        server.engine.close()
    assert not pair.ready, "the servers paired although the split of their state is unknown"
    return "; ".join(reason.text for reason in pair.reasons)


def check(sockets: list[str], staged: bool) -> int:
    """Moves the state of all models, in all directions. Returns how many bytes are compared."""
    compared = sum(move(name, model, sockets, sizes, staged) for name, model in MODELS.items() for sizes in SIZES)
    compared += sum(move("qwen", MODELS["qwen"], sockets, SIZES[0], staged, prefix) for prefix in (2 * PAGE, LENGTH))
    # The second stage has only keys and values, and the others have only state.
    compared += move("lfm", MODELS["lfm"], sockets, (Size(pp=3), Size()), staged)
    for name, model in UNKNOWN.items():
        compared += move_alike(name, model, sockets, staged)
        if not staged:
            reasons = refused(name, model, sockets)
            assert "layout of mamba differs" in reasons and "tensor-parallel size 2" in reasons, reasons
    return compared
