"""The KV manager of an SGLang rank: attaches the rank to a node, and handles the calls that SGLang makes to the backend as a whole."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Any

import torch
from sglang.srt.disaggregation.base.conn import BaseKVBootstrapServer, BaseKVManager
from sglang.srt.disaggregation.utils import DisaggregationMode
from sglang.srt.environ import envs
from sglang.srt.runtime_context import get_parallel
from sglang.srt.utils.network import NetworkAddress, get_local_ip_auto

from .. import identity, node
from ..client import Engine
from ..description import Model
from ..room import Prefill
from ..unsupported import UnsupportedError
from . import layout, log_version
from .pages import Places
from .prompt import Prompt
from .reach import reach
from .rows import Rows

if TYPE_CHECKING:
    from .receiver import Receiver


class Manager(BaseKVManager):  # type: ignore[misc]
    """Attaches a rank to its node and holds the resulting `Engine`. SGLang calls it the KV manager."""

    # SGLang may keep the pages of a failed request until `is_abort_release_safe` frees them.
    supports_deferred_decode_kv_release = True

    engine: Engine
    rows: Rows
    places: Places

    def __init__(self, args: Any, disaggregation_mode: Any, server_args: Any, is_mla_backend: bool | None = False) -> None:
        self.kv_args = args
        self.server_args = server_args
        self.prefill = disaggregation_mode == DisaggregationMode.PREFILL
        self.prefill_info_table = AnyAddress()
        self.enable_deferred_decode_kv_release = envs.SGLANG_DISAGGREGATION_DEFERRED_DECODE_KV_RELEASE.get()
        waits = envs.SGLANG_DISAGGREGATION_BOOTSTRAP_TIMEOUT if self.prefill else envs.SGLANG_DISAGGREGATION_WAITING_TIMEOUT
        self.limit = float(waits.get())  # seconds that a request may take
        # Receivers whose pages the node may write, by room. If a client gives two requests the same room, the node
        # refuses one of them. Even the refused request keeps its pages until the node reports that its room is quiet.
        self.receivers: dict[int, set[Receiver]] = {}

    def attach(self, queue: Any) -> None:
        """Attaches this rank. queue: the SGLang queue that created the manager; it provides the cache description."""
        arguments, scheduler, parallel = self.server_args, queue.scheduler, get_parallel()
        rank, size = layout.ranks(parallel)
        if (device := queue.metadata_buffers.output_ids.device).type != "cpu":  # `Rows` would crash the process
            raise UnsupportedError(f"metadata of requests: got it on {device}, want cpu: unset SGLANG_MOONCAKE_CUSTOM_MEM_POOL")
        states = [str(state.value) for state in self.kv_args.state_types]
        config, cache = scheduler.model_config, queue.token_to_kv_pool
        mamba = getattr(getattr(scheduler, "req_to_token_pool", None), "mamba_pool", None)
        draft = queue.draft_token_to_kv_pool
        draft_config = None if draft is None else scheduler.draft_worker._draft_model_runners()[0].model_config
        pools = layout.Pools(cache, states, mamba, draft, draft_config)
        parts, facts = layout.describe(pools, config, scheduler.sliding_window_size or 0, rank, size)
        # Some draft models start from prefill's hidden states, which makes the metadata longer.
        facts["draft model that needs hidden states"] = "yes" if scheduler.spec_algorithm.carries_draft_hidden_states() else "no"
        held = [part for part in parts if part.arrays]
        name = identity.model_name(arguments.served_model_name, arguments.model_path)
        windows = frozenset(part.component.window for part in held if not part.component.slot)
        layout.check_prefix_cache(windows, not self.prefill and arguments.disaggregation_decode_enable_radix_cache)
        self.places = Places(self.kv_args.page_size, windows, states)
        self.rows = Rows(self.kv_args.aux_data_ptrs, self.kv_args.aux_data_lens, self.kv_args.aux_item_lens)
        model = Model(name, [part.component for part in parts], config.revision or "", identity.facts(config.hf_text_config) | facts)
        tensors, finish = reach(held, model, torch.device(cache.device), scheduler.max_req_len, _streams(scheduler, self.prefill))
        engine = Engine.attach(
            node.for_server(arguments.host, arguments.port),
            role="prefill" if self.prefill else "decode",
            instance=_instance(arguments),
            model=model,
            tensors=tensors,
            software=f"sglang {log_version()}",
            rank=rank,
            size=size,
            addresses=_addresses(arguments.host, queue.bootstrap_port) if self.prefill else (),
            value_bytes=self.rows.bytes,
            hashes=True,
        )
        self.engine = finish(engine)

    def refuse(self, request: Any, prompt: Prompt) -> None:
        """Notifies the other side that this server refused a request."""
        reason = request.to_finish or request.finished_reason
        text = f"refused by {'prefill' if self.prefill else 'decode'}: {getattr(reason, 'message', None) or 'no reason'}"
        if self.prefill:
            room = self.engine.open(request.bootstrap_room, length=prompt.length, hash=prompt.hash, limit=self.limit, label=prompt.label)
            self.engine.abort(room, text)
        else:
            address = NetworkAddress(request.bootstrap_host, request.bootstrap_port).to_host_port_str()
            self.engine.decline(request.bootstrap_room, Prefill(address=address), text)

    # Called by SGLang's queues.

    def register_to_bootstrap(self) -> None:
        """Does nothing: nodes find each other."""

    def try_ensure_parallel_info(self, bootstrap_addr: str) -> bool:
        """Returns True: the node handles prefill's parallel sizes."""
        return True

    def is_abort_release_safe(self, bootstrap_room: int, required_acks: int) -> bool:
        """Reports whether the pages of a failed request may be reused."""
        return all(receiver.quiet for receiver in self.receivers.get(bootstrap_room, ()))

    def clear_deferred_abort_state(self, bootstrap_room: int) -> None:
        """Does nothing: several requests may share a room number, so `Receiver.clear`, which SGLang calls next, cleans up."""

    def submit_prefill_recompute(self, receiver: Receiver, payload: Any) -> None:
        """Fails a request whose cache is to be computed again after an update of the weights."""
        receiver.give_up("KVFerry cannot move the cache of a request again after an update of the weights")


class PrefillInfo:
    """SGLang's view of a prefill server. With dp_size 1, SGLang skips the DP rank lookup, which the node does instead."""

    dp_size = 1
    follow_bootstrap_room = True


class AnyAddress(dict[str, PrefillInfo]):
    """A table of prefill servers that has an entry for every address."""

    def get(self, key: str, default: Any = None) -> PrefillInfo:
        return PrefillInfo()


class BootstrapServer(BaseKVBootstrapServer):  # type: ignore[misc]
    """A no-op replacement for prefill's bootstrap server. Nodes find each other without it."""

    def __init__(self, host: str, port: int, *args: Any, **more: Any) -> None:
        pass


def _streams(scheduler: Any, prefill: bool) -> list[Any]:
    """Returns the CUDA streams, other than the scheduler's, that may still use pages when SGLang hands those pages to KVFerry.

    At decode, a forward pass may still write for finished requests. With pipeline parallelism, prefill hands over pages
    while their forward pass is still running. With overlap scheduling, it hands them over after that pass has finished,
    and need not wait for the next one.
    """
    return [] if prefill and scheduler.enable_overlap else [scheduler.forward_stream]


def _instance(arguments: Any) -> str:
    """Returns an instance name that is the same for all ranks on all hosts."""
    if arguments.nnodes > 1:
        host, _, port = arguments.dist_init_addr.rpartition(":")
        return f"{host}_{port}"
    return node.name_of(arguments.host, arguments.port)


def _addresses(host: str, port: int) -> list[str]:
    """Returns the addresses by which requests may name this server.

    A router names the server by the address that was given on the router's command line.
    """
    hosts = [socket.gethostname(), get_local_ip_auto()] if host in ("0.0.0.0", "::", "") else [host]
    return [NetworkAddress(name, port).to_host_port_str() for name in dict.fromkeys(hosts)]
