"""The queue of a scheduler, with SGLang's own pool and metadata, for the tests that call the backend without a server."""

from __future__ import annotations

import socket
import time
from array import array
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import psutil
import torch
from sglang.srt.disaggregation.utils import MetadataBuffers
from sglang.srt.mem_cache.memory_pool import MHATokenToKVPool, ReqToTokenPool
from sglang.srt.speculative.spec_info import SpeculativeAlgorithm

from kvferry.sglang import hooks
from kvferry.sglang.manager import Manager

from . import engine

PAGE = 16
LENGTH = 40
# A notification takes milliseconds. This allows for a busy machine, and is shorter than any of SGLang's time-outs.
NOTIFIED_S = 10


class Server:
    """The parts of a server that its scheduler uses: pool, metadata and manager."""

    requests: Any = None  # SGLang's request pool; `make_pool` sets it for models with state
    draft: Any = None  # the pool of a draft model
    device = "cpu"
    forward: Any = None  # the stream of forward passes on a GPU
    overlaps = False
    pool_pages = 64

    def __init__(self, mode: Any, model: Any, path: str, port: int, bootstrap_port: int) -> None:
        self.pool = self.make_pool(model)
        self.requests = self.requests or ReqToTokenPool(4, 64, "cpu", enable_memory_saver=False)
        self.metadata = MetadataBuffers(8, 16, torch.float32, 0)
        arguments = engine.listed(self.pool, model.num_hidden_layers, self.requests, self.draft)
        arguments.aux_data_ptrs, arguments.aux_data_lens, arguments.aux_item_lens = self.metadata.get_buf_infos()
        server = SimpleNamespace(
            host="127.0.0.1", port=port, served_model_name=None, model_path=path, nnodes=1, disaggregation_decode_enable_radix_cache=False,
            revision=None, download_dir=None, weight_version="default", enable_hisparse=False,
            enable_memory_saver=False, disaggregation_enable_kv_checksum=False,
            elastic_ep_backend=None, quantization_param_path=None, enable_encoder_swa_bounded_replay=False, load_format="auto",
        )  # fmt: skip
        self.manager = Manager(arguments, mode, server)
        self.bootstrap_port = bootstrap_port
        runner = SimpleNamespace(model_config=model, kv_cache_dtype=self.pool.dtype)
        drafts = SimpleNamespace(draft_model_runners=lambda: [runner], _draft_model_runners=lambda: [runner])  # from 1.0.2 on, and before
        self.scheduler = SimpleNamespace(
            model_config=model, sliding_window_size=None, req_to_token_pool=self.requests, spec_worker=drafts, draft_worker=drafts,
            enable_overlap=self.overlaps, forward_stream=self.forward, spec_algorithm=SpeculativeAlgorithm.NONE,
            tp_worker=SimpleNamespace(model_runner=runner), kvferry_traits=("", []),
        )  # fmt: skip
        self.queue = SimpleNamespace(
            token_to_kv_pool=self.pool, draft_token_to_kv_pool=self.draft, bootstrap_port=bootstrap_port, kv_manager=self.manager,
            scheduler=self.scheduler, transfer_backend=SimpleNamespace(value="kvferry"), metadata_buffers=self.metadata,
        )  # fmt: skip
        self.manager.attach(self.queue)

    def make_pool(self, model: Any) -> Any:
        """Returns the pool that SGLang makes for the model."""
        return MHATokenToKVPool(
            size=self.pool_pages * PAGE, page_size=PAGE, dtype=torch.float32, device=self.device, enable_memory_saver=False,
            layer_num=model.num_hidden_layers, head_num=model.get_num_kv_heads(1), head_dim=model.head_dim,
        )  # fmt: skip

    def node(self) -> psutil.Process:
        """Returns the process of the server's node."""
        name = self.manager.engine.node.partition("#")[0]
        return next(child for child in psutil.Process().children(recursive=True) if f"--name={name}" in child.cmdline())

    def request(self, room: int, tokens: int = LENGTH, first: int = 7) -> Any:
        """Returns a request as it enters a queue."""
        ids = array("q", range(first, first + tokens))
        return SimpleNamespace(
            bootstrap_host="127.0.0.1", bootstrap_port=self.bootstrap_port, bootstrap_room=room, disagg_prefill_dp_rank=None,
            origin_input_ids=ids, origin_input_ids_unpadded=ids, output_ids=array("q"), extra_key=None, lora_id=None,
            cache_salt=None, input_embeds=None, to_finish=None, finished_reason=None, rid=f"request-{room}",
            multimodal_inputs=None, positional_embed_overrides=None,
        )  # fmt: skip

    def side(self, make: Any, request: Any) -> Any:
        """Makes a sender or receiver for a request."""
        made = make(mgr=self.manager, bootstrap_addr=f"127.0.0.1:{self.bootstrap_port}", bootstrap_room=request.bootstrap_room)
        hooks._bind(self.queue, request, made)
        return made


def until(side: Any, state: int) -> None:
    wait(lambda: side.poll() == state, f"{type(side).__name__} is {side.poll()}, and should become {state}: {side.room}")


def wait(condition: Callable[[], bool], otherwise: str, seconds: float = NOTIFIED_S) -> None:
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, otherwise
        time.sleep(0.001)


def why(side: Any) -> str:
    """Returns the cause that SGLang puts into the HTTP answer."""
    try:
        side.failure_exception()
    except RuntimeError as error:
        assert "#" not in str(error) and socket.gethostname() + "_" not in str(error), f"the client learns names: {error}"
        return str(error)
    raise AssertionError("failure_exception did not raise")
