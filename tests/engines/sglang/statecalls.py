"""Calls the backend as SGLang's queues do for a model with state, over two real nodes and without a server.

The pools are created as in a server, so KVFerry's hooks must place them in shared memory.
"""

from __future__ import annotations

import secrets
import tempfile
from typing import Any

import numpy
import torch
from sglang.srt.configs.hybrid_arch import mambaish_config
from sglang.srt.configs.model_config import ModelConfig
from sglang.srt.configs.qwen3_next import Qwen3NextConfig
from sglang.srt.disaggregation.base.conn import KVPoll
from sglang.srt.disaggregation.decode import HybridMambaDecodeReqToTokenPool
from sglang.srt.disaggregation.utils import DisaggregationMode
from sglang.srt.mem_cache.memory_pool import HybridLinearKVPool, MHATokenToKVPool

from kvferry.sglang.receiver import Receiver
from kvferry.sglang.sender import Sender

from ..processes import free_ports
from . import engine
from .queues import LENGTH, PAGE, Server, until

SLOTS = 3, 6  # prefill's and decode's


class StateServer(Server):
    """A server whose model has state in some layers, and a draft model."""

    def make_pool(self, model: Any) -> Any:
        config: Any = mambaish_config(model)
        parameters = config.mamba2_cache_params
        self.requests = HybridMambaDecodeReqToTokenPool(
            size=4, device="cpu", enable_memory_saver=False, cache_params=parameters, **{engine.ROW_WIDTH: 1024},
            mamba_layer_ids=parameters.layers, speculative_num_draft_tokens=None, enable_mamba_extra_buffer=False, pre_alloc_size=4,
            enable_overlap_schedule=False,
        )  # fmt: skip
        heads = {"head_num": model.get_num_kv_heads(1), "head_dim": model.head_dim}
        common = {"size": 1024, "dtype": torch.float32, "page_size": PAGE, "device": "cpu"}
        self.draft = MHATokenToKVPool(layer_num=1, enable_memory_saver=False, **heads, **common)
        return HybridLinearKVPool(
            full_attention_layer_ids=config.full_attention_layer_ids, mamba_pool=self.requests.mamba_pool,
            **heads, **common,
        )  # fmt: skip


def moves(prefill: StateServer, decode: StateServer, prefix: int) -> None:
    """Moves a request. Decode already has the first `prefix` tokens, but always needs the state."""
    room = secrets.randbits(63) | 1
    for server in (prefill, decode):
        for tensor in (*server.requests.mamba_pool.mamba_cache.conv, server.requests.mamba_pool.mamba_cache.temporal):
            tensor.random_(100) if server is prefill else tensor.zero_()
    prefill.draft.k_buffer[0].random_(100)
    decode.draft.k_buffer[0].zero_()
    sender, receiver = prefill.side(Sender, prefill.request(room)), decode.side(Receiver, decode.request(room))
    slots = [[numpy.array(slot, numpy.int32)] for slot in SLOTS]  # as SGLang gives them
    receiver.send_metadata(numpy.arange(1, 4)[-(-prefix // PAGE) :], 1, [slots[1]], decode_prefix_len=prefix)
    until(sender, KVPoll.WaitingForInput)
    sender.init(3, 2)
    for pages, last in ((numpy.array([5, 4]), False), (numpy.array([9]), True)):
        sender.send(pages, [slots[0]] if last else None)
    until(receiver, KVPoll.Success)
    until(sender, KVPoll.Success)
    ours, theirs = (server.requests.mamba_pool.mamba_cache for server in (prefill, decode))
    for source, target in zip((*ours.conv, ours.temporal), (*theirs.conv, theirs.temporal), strict=True):
        assert torch.equal(source[:, SLOTS[0]], target[:, SLOTS[1]]), f"prefix {prefix}: the state differs"
    last, target = (server.draft.k_buffer[0][page * PAGE :][: LENGTH % PAGE] for server, page in ((prefill, 9), (decode, 3)))
    assert torch.equal(last, target) == (prefix < LENGTH), f"prefix {prefix}: the cache of the draft model differs"
    receiver.clear()


def main() -> None:
    config: Any = Qwen3NextConfig
    with tempfile.TemporaryDirectory() as path:
        config(
            architectures=["Qwen3NextForCausalLM"], num_hidden_layers=4, hidden_size=64, num_attention_heads=4, head_dim=16,
            full_attention_interval=4, linear_num_key_heads=4, linear_num_value_heads=8, linear_key_head_dim=16, linear_value_head_dim=8,
        ).save_pretrained(path)  # fmt: skip
        flags = ["--device", "cpu", "--attention-backend", "torch_native", "--disable-radix-cache"]
        model = ModelConfig.from_server_args(engine.start(path, flags))
        ports = free_ports(3)
        prefill = StateServer(DisaggregationMode.PREFILL, model, path, ports[0], ports[2])
        decode = StateServer(DisaggregationMode.DECODE, model, path, ports[1], ports[2])
    for prefix in (0, 2 * PAGE, LENGTH):
        moves(prefill, decode, prefix)
    print("the state and a draft model's cache transfer correctly with no, a partial and a full prefix at decode")


if __name__ == "__main__":
    main()
