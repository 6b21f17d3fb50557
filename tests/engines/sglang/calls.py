"""Calls the backend as SGLang's queues do, over two real nodes and without a server.

The pools, metadata, arguments and call order are SGLang's own.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import secrets
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace
from typing import Any
from unittest import mock

import numpy
import pytest
import torch
from opentelemetry import propagate
from sglang.srt.configs.model_config import ModelConfig
from sglang.srt.disaggregation.base.conn import KVPoll
from sglang.srt.disaggregation.utils import DisaggregationMode
from sglang.srt.environ import envs
from sglang.srt.lora.lora_registry import LoRARef
from sglang.srt.observability.req_time_stats import SchedulerReqTimeStats
from sglang.srt.observability.trace import TraceReqContext
from sglang.srt.server_args import ServerArgs

from kvferry import Label, NodeError, Pair, Reason, limits
from kvferry.plugin import drought
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.sglang import adapters, features, hooks, network, prompt, recompute, shift
from kvferry.sglang.cache import scales
from kvferry.sglang.manager import Manager
from kvferry.sglang.receiver import Receiver
from kvferry.sglang.sender import Sender

from ..processes import free_ports
from . import engine
from .crowds import Crowds, LargeServer
from .endings import Endings
from .queues import LENGTH, NOTIFIED_S, PAGE, Server, until, wait, why
from .signals import Signals
from .statuses import Statuses
from .timeouts import Timeouts
from .traffic import ABORTED, ABORTED_AT_DECODE


class Calls:
    """The test cases. Each uses its own room."""

    def __init__(self, prefill: Server, decode: Server) -> None:
        self.prefill = prefill
        self.decode = decode
        self._page = 0

    def pages(self) -> Any:
        """Returns decode pages that no recent case has used."""
        self._page = self._page % 60 + 3
        return numpy.array([self._page, self._page - 2, self._page - 1])

    def both(self, room: int) -> tuple[Sender, Receiver]:
        sender = self.prefill.side(Sender, self.prefill.request(room))
        receiver = self.decode.side(Receiver, self.decode.request(room))
        assert sender.poll() == KVPoll.Bootstrapping and receiver.poll() == KVPoll.WaitingForInput
        return sender, receiver

    def compute(self, sender: Sender, *, last: bool = True) -> None:
        """Sends prefill's first chunk, and also its last one if last is set."""
        for pages, is_last in ((numpy.array([3, 4]), False), (numpy.array([9]), True))[: 2 if last else 1]:
            sender.send(pages, [] if is_last else None, num_kv_tokens=LENGTH % PAGE if is_last else len(pages) * PAGE)

    def moves(self, room: int) -> Any:
        """Cache and metadata arrive, and both sides report success. Returns decode's request."""
        sender, receiver = self.both(room)
        self.prefill.pool.k_buffer[1][3 * PAGE : 5 * PAGE] = 5.5
        self.prefill.metadata.output_ids[2, 0] = 4711
        pages = self.pages()
        receiver.send_metadata(pages, 1, [], decode_prefix_len=0)
        until(sender, KVPoll.WaitingForInput)
        assert sender.pop_decode_prefix_len() == 0
        sender.init(3, 2)
        self.compute(sender)
        until(receiver, KVPoll.Success)
        until(sender, KVPoll.Success)
        assert self.decode.metadata.output_ids[1, 0] == 4711
        assert (self.decode.pool.k_buffer[1][pages[1] * PAGE : (pages[1] + 1) * PAGE] == 5.5).all()
        sender.clear()
        assert sender.get_transfer_metric().transfer_total_bytes
        receiver.clear()
        receiver.clear()
        assert room not in self.decode.manager.receivers
        return receiver._request

    def spans_updates(self, room: int) -> None:
        """Decode refuses a cache only if it shares prefixes and prefill alone was updated. All requests use the same rows."""
        prefill, decode = self.prefill.manager, self.decode.manager
        cases = [*itertools.product((True, False), ([prefill], [], [decode], [prefill, decode]), [False]), (True, [prefill], True)]
        for at, (keeps_prefixes, updated, trusts_router) in enumerate(cases):
            sender, receiver = self.both(room + 2 * at)
            is_refused = keeps_prefixes and updated == [prefill] and not trusts_router
            with contextlib.ExitStack() as undo:
                undo.enter_context(mock.patch.object(decode, "keeps_prefixes", keeps_prefixes))
                undo.enter_context(mock.patch.object(decode, "trusts_router", trusts_router))
                for manager in updated:
                    undo.enter_context(mock.patch.object(manager, "weights", manager.weights.updated()))
                receiver.send_metadata(self.pages(), 1, [])
                until(sender, KVPoll.WaitingForInput)
                sender.init(3, 2)
                self.compute(sender)
                until(receiver, KVPoll.Failed if is_refused else KVPoll.Success)
            assert not is_refused or "at prefill alone" in why(receiver)
            until(sender, KVPoll.Success)
            wait(lambda receiver=receiver: receiver.quiet, "decode does not get its pages back")
            for side in (sender, receiver):
                side.clear()

    def shifts(self, room: int) -> None:
        """Decode takes prefill's shift of M-RoPE only if both have one. All requests use the same rows."""
        cases = [(-70, -5, -70), (None, -5, -5), (0, -5, 0), (-70, None, None)]
        inputs = features.verdict().load("MultimodalInputs")
        for at, (at_prefill, at_decode, want) in enumerate(cases):
            sides = []
            for server, kind, own in (self.prefill, Sender, at_prefill), (self.decode, Receiver, at_decode):
                request = server.request(room + 2 * at)
                if own is not None:
                    request.multimodal_inputs = inputs(mm_items=[], mrope_position_delta=torch.tensor([[own]]))
                sides.append(server.side(kind, request))
            sender, receiver = sides
            receiver.send_metadata(self.pages(), 1, [])
            until(sender, KVPoll.WaitingForInput)
            sender.init(3, 3)
            self.compute(sender)
            until(receiver, KVPoll.Success)
            assert (got := shift.of(request)) == want, f"with {at_prefill} and {at_decode}: got {got}, want {want}"
            until(sender, KVPoll.Success)
            for side in sides:
                side.clear()

    def gets_no_caches(self, room: int) -> None:
        """After three failed requests in a row, decode warns."""
        self.moves(room)
        with mock.patch.object(drought.log, "warning") as warning:
            for number in range(room + 2, room + 8, 2):
                sender, receiver = self.both(number)
                receiver._prompt = replace(receiver._prompt, hash=b"another")
                receiver.send_metadata(self.pages(), 1, [], decode_prefix_len=0)
                until(receiver, KVPoll.Failed)
                assert not warning.called
                for side in (receiver, receiver, sender):
                    side.clear()
        assert warning.call_args.args[1] == 3

    def alone(self, room: int) -> None:
        """A prefill server gives up early only if it has never met a decode server, or has lost all."""
        link = self.prefill.manager.engine._link
        gone, silent = ({"d": Pair("p", "d", False, (Reason(field, "", "", "", ""),))} for field in ("roster", "link"))
        for number, pairs in ((room, {}), (room + 2, gone)):
            sender = self.prefill.side(Sender, self.prefill.request(number))
            with mock.patch.object(limits, "SGLANG_ALONE_SECONDS", 0):
                assert sender.poll() == KVPoll.Bootstrapping
                with mock.patch.object(link, "pairs", silent):
                    assert sender.poll() == KVPoll.Bootstrapping and not sender.given_up
                with mock.patch.object(link, "pairs", pairs):
                    until(sender, KVPoll.Failed)
            assert "KVFERRY_GOSSIP_KEY_FILE" in why(sender)
            sender.clear()

    def behind_a_proxy(self, room: int) -> None:
        """A server on loopback gets a node on all addresses if it has a key, or other hosts."""
        for host, first, key, want in [
            ("127.0.0.1", "", "", "127.0.0.1"), ("127.0.0.1", "", "k", "0.0.0.0"), ("10.0.0.2", "10.0.0.1:1", "k", "10.0.0.2"),
            ("localhost", "10.0.0.1:1", "", "0.0.0.0"), ("127.0.0.1", "[fd00::1]:1", "", "::"), ("127.0.0.1", "[::1]:1", "", "127.0.0.1"),
        ]:  # fmt: skip
            with mock.patch.dict("os.environ", KVFERRY_GOSSIP_KEY_FILE=key):
                assert network.node_host(SimpleNamespace(host=host, nnodes=1 + bool(first), dist_init_addr=first)) == want

    def ib_devices(self, room: int) -> None:
        """Each form of --disaggregation-ib-device reaches the node, which refuses a device that the host lacks."""
        assert [network.rdma_devices(given) for given in (None, " a, b ,", '{"0": "a,b", "1": "b, c"}')] == ["", "a,b", "a,b,c"]
        by_gpu = '{"0": "a,b", "5": "b, c:1/3"}'
        ranks = (None, 0), ("a,b", 0), (by_gpu, 0), (by_gpu, 5), (by_gpu, 1)
        assert [network.cards(SimpleNamespace(ib_device=given, gpu_id=gpu)) for given, gpu in ranks] == [
            [],
            [],
            ["a", "b"],
            ["b", "c:1"],
            [],
        ]
        server = SimpleNamespace(host="127.0.0.1", port=room, nnodes=1)
        with tempfile.TemporaryFile("w+") as log, mock.patch("subprocess.Popen", functools.partial(subprocess.Popen, stderr=log)):
            with contextlib.suppress(NodeError):
                network.node_socket(server, '{"0": "no_such_card"}')
            log.seek(0)
            assert "no_such_card" in log.read()

    def traced(self, room: int) -> None:
        """If SGLang traces a request, the request's label includes the root span. Otherwise the label has only the request ID."""
        request, traceparent = self.prefill.request(room), "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
        request.time_stats = SchedulerReqTimeStats()
        assert prompt.describe(request, {}, self.prefill.manager.weights).label == Label(request.rid)
        context = request.time_stats.trace_ctx = TraceReqContext(request.rid)
        context.tracing_enable, context.root_span_context = True, propagate.extract({"traceparent": traceparent})
        assert prompt.describe(request, {}, self.prefill.manager.weights).label == Label(request.rid, traceparent)
        context.tracing_enable = False  # otherwise the context's destructor would try to end spans that were never started

    def prefill_gives_up(self, room: int) -> None:
        """An abort between two chunks fails both sides, and decode learns why."""
        sender, receiver = self.both(room)
        receiver.send_metadata(self.pages(), 1, [])
        until(sender, KVPoll.WaitingForInput)
        sender.init(3, 2)
        self.compute(sender, last=False)
        sender.abort()
        assert sender.poll() == KVPoll.Failed, "an abort before the last chunk must fail the sender at once: the room cannot complete"
        self.compute(sender)
        until(receiver, KVPoll.Failed)
        assert why(receiver) == why(sender) == ABORTED
        self.release(receiver)

    def decode_gives_up(self, room: int) -> None:
        """An abort while prefill computes fails both sides. Decode gets its pages back when the room is quiet."""
        sender, receiver = self.both(room)
        receiver.send_metadata(self.pages(), 1, [])
        until(sender, KVPoll.WaitingForInput)
        receiver.abort()
        assert receiver.poll() == KVPoll.Failed and receiver.abort_notified
        until(sender, KVPoll.Failed)
        assert (why(sender), why(receiver)) == (ABORTED_AT_DECODE, ABORTED)
        self.release(receiver)

    def given_up_late(self, room: int) -> None:
        """After the last chunk, the room holds prefill's pages until the node releases them, even if both sides abort."""
        sender, receiver = self.both(room)
        receiver.send_metadata(self.pages(), 1, [])
        until(sender, KVPoll.WaitingForInput)
        sender.init(3, 2)
        self.compute(sender)
        sender.abort()
        receiver.abort()
        wait(lambda: sender.poll() in (KVPoll.Success, KVPoll.Failed), "prefill's side does not end")
        assert not sender.holds_pages
        assert receiver.poll() == KVPoll.Failed, "an aborted request must fail at decode"
        self.release(receiver)

    @contextlib.contextmanager
    def last_chunk_unanswered(self, room: int) -> Iterator[Sender]:
        """Yields a sender whose node has the last chunk, and is frozen."""
        sender, receiver = self.both(room)
        receiver.send_metadata(self.pages(), 1, [])
        until(sender, KVPoll.WaitingForInput)
        sender.init(3, 2)
        node = self.prefill.node()
        node.suspend()
        try:
            self.compute(sender)
            yield sender
        finally:
            node.resume()
        wait(lambda: not sender.holds_pages, "the room does not become quiet")
        receiver.abort()
        self.release(receiver)

    def other_rank_fails(self, room: int) -> None:
        """SGLang's own polls do not end a request that has failed on another rank while this rank's room may read its pages."""
        for poll in engine.release_polls():
            with self.last_chunk_unanswered(secrets.randbits(63) | 1) as sender, envs.SGLANG_TEST_DISAGG_FAILURE_PROB.override(1):
                assert poll([sender]) == [KVPoll.Transferring] and sender.given_up
            with envs.SGLANG_TEST_DISAGG_FAILURE_PROB.override(1):
                assert poll([sender]) == [KVPoll.Failed]

    def other_stage_fails(self, room: int) -> None:
        """A stage that is told of a failure does not go on to free the pages while its room may read them."""
        with ThreadPoolExecutor(1) as thread, self.last_chunk_unanswered(room) as sender:
            ended = thread.submit(lambda: (why(sender), sender.holds_pages))
            wait(lambda: bool(sender.given_up), "the room is not aborted")
            time.sleep(0.05)
        assert ended.result() == ("it failed on another rank", False), ended.result()

    def cause_comes_late(self, room: int) -> None:
        """A rank that learns of a failure from the other ranks first still names the cause."""
        for at, words in enumerate((ABORTED_AT_DECODE, ABORTED)):
            sender, receiver = sides = self.both(room + 2 * at)
            receiver.send_metadata(self.pages(), 1, [])
            until(sender, KVPoll.WaitingForInput)
            with ThreadPoolExecutor(1) as thread, mock.patch("kvferry.limits.CAUSE_SECONDS", NOTIFIED_S):
                cause = thread.submit(why, sides[at])
                time.sleep(0.05)
                sides[1 - at].abort()
            assert cause.result() == words, cause.result()
            self.release(receiver)

    def adapters_differ(self, room: int) -> None:
        """Two adapters that were loaded under one name never share a cache."""
        lora = SimpleNamespace(configs={})

        def load(seed: int) -> str:
            reference = LoRARef(lora_name="same", lora_path="")
            lora.configs[reference.lora_id] = SimpleNamespace(r=4, lora_alpha=8)
            adapters.from_tensors(lambda *_: None, lora, reference, {"q": torch.full((4, 4), seed, dtype=torch.bfloat16)})
            return reference.lora_id

        def hashed(adapter: str) -> bytes:
            request = SimpleNamespace(**vars(self.prefill.request(room)) | {"lora_id": adapter, "extra_key": adapter})
            return prompt.describe(request, adapters.loaded, self.prefill.manager.weights).hash

        assert hashed(load(1)) == hashed(load(1)) != hashed(load(2))

    def decode_never_asks(self, room: int) -> None:
        """If decode drops a request before allocating its pages, prefill fails the request instead of waiting."""
        sender, receiver = self.both(room)
        receiver.clear()
        until(sender, KVPoll.Failed)
        assert "decode dropped the request" in why(sender)

    def decode_refuses(self, room: int) -> None:
        """Prefill learns why decode does not take a request."""
        sender = self.prefill.side(Sender, self.prefill.request(room))
        request = self.decode.request(room)
        request.to_finish = engine.FINISH_ABORT("the prompt is too long", HTTPStatus.BAD_REQUEST)
        hooks._bind(self.decode.queue, request, None)
        until(sender, KVPoll.Failed)
        assert "the prompt is too long" in why(sender)

    def prefill_refuses(self, room: int) -> None:
        """Decode learns why prefill does not take a request."""
        request = self.prefill.request(room)
        request.to_finish = engine.FINISH_ABORT("the prompt is too long", HTTPStatus.BAD_REQUEST)
        hooks._bind(self.prefill.queue, request, None)
        receiver = self.decode.side(Receiver, self.decode.request(room))
        receiver.send_metadata(self.pages(), 1, [])
        until(receiver, KVPoll.Failed)
        assert "the prompt is too long" in why(receiver)
        self.release(receiver)

    def other_prompt(self, room: int) -> None:
        """Two prompts that were given the same room never get each other's cache."""
        sender = self.prefill.side(Sender, self.prefill.request(room))
        receiver = self.decode.side(Receiver, self.decode.request(room, first=8))
        receiver.send_metadata(self.pages(), 1, [])
        until(receiver, KVPoll.Failed)
        until(sender, KVPoll.Failed)
        print(why(receiver), "|", why(sender), file=sys.stderr)
        self.release(receiver)

    def used_room(self, room: int) -> None:
        """A second request with the same room number fails."""
        self.moves(room)
        again = self.prefill.side(Sender, self.prefill.request(room))
        until(again, KVPoll.Failed)
        print(why(again), file=sys.stderr)

    def retracted(self, room: int, **more: object) -> Receiver:
        """Returns the receiver of a request whose cache has moved once, and that SGLang has retracted."""
        request = self.moves(room)
        vars(request).update(more, build_rebootstrap_payload=lambda: {"input_ids": [1] * LENGTH, "rid": "r", "bootstrap_room": 1})

        def create(queue: Any, req: Any, is_rebootstrap: bool) -> Receiver:
            return Receiver(queue.kv_manager, f"127.0.0.1:{req.bootstrap_port}", req.bootstrap_room)

        receiver = recompute.create_receiver(create, self.decode.queue, request, is_rebootstrap=True)
        hooks._bind(self.decode.queue, request, receiver)
        return receiver

    def more_than_tokens(self, room: int) -> None:
        """A retracted request fails if prefill would compute its cache again without a part of its input."""
        for name in "multimodal_inputs", "input_embeds", "positional_embed_overrides", "lora_id":
            receiver = self.retracted(secrets.randbits(63) | 1, **{name: "1"})
            assert receiver.poll() == KVPoll.Failed and "from the tokens alone" in why(receiver), name

    def not_recomputed(self, room: int) -> None:
        """A retracted request goes to the HTTP server that prefill has named. If that rejects it, it fails with the status."""

        class Rejecting(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                self.rfile.read(int(self.headers["content-length"]))
                self.send_error(HTTPStatus.UNAUTHORIZED)

        with HTTPServer(("127.0.0.1", self.prefill.manager.server_args.port), Rejecting) as server, ThreadPoolExecutor(1) as thread:
            server.timeout = NOTIFIED_S
            receiver = self.retracted(room)
            receiver.send_metadata(self.pages(), 1, [])
            thread.submit(server.handle_request)
            self.decode.manager.submit_prefill_recompute(receiver, {"rid": "r", "bootstrap_room": receiver.number})
            until(receiver, KVPoll.Failed)
        assert "did not compute its cache again: status 401" in why(receiver)
        self.release(receiver)

    def bad_room(self, room: int) -> None:
        """An invalid room number fails only its own request."""
        for number in (0, -1, 2**70):
            sender = self.prefill.side(Sender, self.prefill.request(number))
            assert sender.poll() == KVPoll.Failed, number
            assert str(number) in why(sender)

    def guessed_rank(self, room: int) -> None:
        """Only a rank that the request names counts. SGLang's queue may write its own guess into the request."""

        def add(queue: Any, request: Any, is_retracted: bool) -> None:
            request.receiver = Receiver(queue.kv_manager, f"127.0.0.1:{request.bootstrap_port}", request.bootstrap_room)
            request.disagg_prefill_dp_rank = request.disagg_prefill_dp_rank or 0

        for number, named in enumerate((None, 0, 1)):
            request = self.decode.request(room - 2 * number)
            request.disagg_prefill_dp_rank = named
            hooks.add_to_decode(add, self.decode.queue, request)
            got = request.receiver._prefill.dp, request.disagg_prefill_dp_rank
            assert got == (named, named), f"the ranks of the receiver and of the request: got {got}, want {named}"
            request.receiver.clear()

    def metadata_on_a_gpu(self, room: int) -> None:
        """A server whose metadata is not in ordinary memory does not start, and says what to change."""
        elsewhere = SimpleNamespace(output_ids=torch.empty(0, device="meta"))
        try:
            self.prefill.manager.attach(SimpleNamespace(**vars(self.prefill.queue) | {"metadata_buffers": elsewhere}))
        except UnsupportedError as error:
            assert "unset SGLANG_CUSTOM_MEM_POOL and SGLANG_MOONCAKE_CUSTOM_MEM_POOL" in str(error), error
        else:
            raise AssertionError("attached")

    def monokernel(self, room: int) -> None:
        """SGLang's check of the arguments refuses kernels that can hang beside a copy."""
        if features.installed() == "0.5.21":  # it has no such flag
            return
        moving = {"disaggregation_mode": "decode", "disaggregation_transfer_backend": "kvferry"}
        with pytest.raises(UnsupportedError, match="--enable-amd-monokernel: got it with KVFerry"):
            ServerArgs(model_path="model", enable_amd_monokernel=True, **moving).check_server_args()

    def newer_flags(self, room: int) -> None:
        """SGLang 0.5 is refused with HiSparse or the role switch, and with the reason."""
        moving = {"disaggregation_mode": "decode", "disaggregation_transfer_backend": "kvferry"}
        for flag in ("enable_pd_role_switch", "enable_hisparse") if features.installed().startswith("0.") else ():
            with pytest.raises(UnsupportedError, match=rf"--{flag.replace('_', '-')}: got it with SGLang 0\.5.*or SGLang 1\.0: this one"):
                ServerArgs(model_path="model", **{flag: True}, **moving).check_server_args()

    def switches(self, room: int) -> None:
        """A server cannot switch its role while it sleeps. Its next manager has the same weights, and does not read its scales again."""
        former, scheduler = self.decode.manager, self.decode.scheduler
        for released in {"kv_cache"}, {"weights"}, set():
            scheduler.weight_updater = SimpleNamespace(offload_tags=released)
            assert former.supports_role_switch == (not released)
        former.teardown()
        self.decode.manager = self.decode.queue.kv_manager = Manager(former.kv_args, DisaggregationMode.DECODE, former.server_args)
        with mock.patch.object(scales, "facts", side_effect=AssertionError("the scales are read again")):
            self.decode.manager.attach(self.decode.queue)
        assert self.decode.manager.weights is former.weights
        wait(lambda: any(pair.ready for pair in self.decode.manager.engine.pairs.values()), "the servers do not pair again")

    def node_dies(self, room: int) -> None:
        """Open requests fail and their pages are released. The server restarts its node, and the next request succeeds."""
        sender, receiver = self.both(room)
        receiver.send_metadata(self.pages(), 1, [])
        until(sender, KVPoll.WaitingForInput)
        sender.init(3, 2)
        self.compute(sender, last=False)
        attached = self.decode.manager.engine
        self.decode.node().kill()
        until(receiver, KVPoll.Failed)
        until(sender, KVPoll.Failed)
        print(why(receiver), "|", why(sender), file=sys.stderr)
        self.release(receiver)
        wait(lambda: attached.connected and any(pair.ready for pair in attached.pairs.values()), "the node does not come back")
        self.moves(secrets.randbits(63) | 1)

    def release(self, receiver: Receiver) -> None:
        """Releases a failed request's pages as SGLang does."""
        wait(lambda: self.decode.manager.is_abort_release_safe(receiver.number, 0), "the pages are not free")
        self.decode.manager.clear_deferred_abort_state(receiver.number)
        receiver.clear()


def both_servers(path: str) -> tuple[Server, Server]:
    """Creates a prefill and a decode Server, each with its own node. path is the model's folder."""
    model = ModelConfig.from_server_args(engine.start(path))
    ports = free_ports(3)
    return (
        LargeServer(DisaggregationMode.PREFILL, model, path, ports[0], ports[2]),
        LargeServer(DisaggregationMode.DECODE, model, path, ports[1], ports[2]),
    )


def main(path: str, names: Sequence[str]) -> None:
    calls = Calls(*both_servers(path))
    timeouts, endings, statuses, signals = Timeouts(calls), Endings(calls), Statuses(calls), Signals(calls)
    crowds = Crowds(calls.prefill, calls.decode)
    cases = [
        calls.moves, calls.prefill_gives_up, calls.decode_gives_up, calls.given_up_late, calls.decode_never_asks, calls.decode_refuses,
        calls.prefill_refuses, calls.other_prompt, calls.used_room, calls.bad_room, calls.guessed_rank, calls.metadata_on_a_gpu,
        calls.traced, calls.other_rank_fails, calls.other_stage_fails, calls.adapters_differ, calls.monokernel, calls.more_than_tokens,
        calls.cause_comes_late, calls.not_recomputed, calls.gets_no_caches, calls.spans_updates, calls.shifts,
        calls.ib_devices, calls.newer_flags, signals.handshakes, signals.signals_raise,
        timeouts.as_in_recipes, timeouts.bootstrap, timeouts.waiting, timeouts.aborted_at_decode,
        endings.aborts, endings.refusals, endings.retries, endings.unqueued, endings.batches, endings.greetings,
        endings.routes, endings.rust_server, statuses.lacking_rank, statuses.unlike_prompts, crowds.crowd_moves, crowds.crowd_leaves,
        calls.alone, calls.behind_a_proxy, calls.node_dies, calls.switches,
    ]  # fmt: skip
    if unknown := set(names) - {case.__name__ for case in cases}:
        sys.exit(f"no such scenario: {', '.join(sorted(unknown))}")
    cases = [case for case in cases if not names or case.__name__ in names]
    failed = []
    for case in cases:
        print(case.__name__, file=sys.stderr, flush=True)
        try:
            case(secrets.randbits(63) | 1)
        except Exception as error:  # Keep running the other cases.
            traceback.print_exc()
            failed.append(f"{case.__name__}: {error}")
    if failed:
        sys.exit("\n".join(failed))
    print(f"{len(cases)} request scenarios")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
