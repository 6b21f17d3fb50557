"""The connector's workers over real nodes, without vLLM."""

from __future__ import annotations

import contextlib
import itertools
from dataclasses import replace
from unittest import mock

import numpy as np
import pytest
from engines.orders import Held, ring_of

from conftest import Node, until
from kvferry import Component, Model, Pages, Prefill, limits
from kvferry.description import Rank, Size
from kvferry.device import Cache, DeviceEngine
from kvferry.pair import Pair, Reason
from kvferry.plugin import opaque
from kvferry.vllm.cache.groups import Group
from kvferry.vllm.cache.tables import Tables
from kvferry.vllm.calls import FAILED_ELSEWHERE, NOT_NEEDED, Abort, Decline, Drop, Expect, Open, Receive, Send
from kvferry.vllm.prompt import Prompt
from kvferry.vllm.stats import Numbers, summary
from kvferry.vllm.worker.decode import Receiver
from kvferry.vllm.worker.described import Described
from kvferry.vllm.worker.prefill import Sender
from test_vllm_scheduler import SETUP

BLOCKS, TOKENS, HEADS, ELEMENTS = 32, 4, 2, 8
ROW = HEADS * 4 * ELEMENTS
MODEL = Model("m", [Component("k", [0], HEADS, 4 * ELEMENTS, "f32", group=1)])
PROMPT = Prompt(11, b"hash")
SOURCE, TARGET = [[5, 3, 9]], [[20, 2, 7]]
numbers = itertools.count(1)


class Workers:
    """A worker of each role."""

    def __init__(self, folder, checksums=False):
        self.setup = replace(SETUP, prefill_limit=60, checksums=checksums)
        self.nodes = [first := Node(folder, "p", []), Node(folder, "d", [first.address])]
        self.source, self.target = (np.random.default_rng(seed).random((BLOCKS, TOKENS, HEADS, ELEMENTS), np.float32) for seed in (1, 2))
        fields = {"model": MODEL, "software": "t", "hashes": True, "ring_bytes": 8 << 20, "value_bytes": limits.VALUE_BYTES * checksums}
        self.engines = [
            DeviceEngine.of(node.socket, [Cache.of("k", {0: array})], role=role, instance=role[0], **fields)
            for node, role, array in zip(self.nodes, ("prefill", "decode"), (self.source, self.target), strict=True)
        ]
        until(lambda: all(any(pair.ready for pair in engine.pairs.values()) for engine in self.engines))

    def renew(self, prompt=PROMPT, mark=None, written_late=False, at_decode=None):
        """mark and at_decode make the events of the two GPUs."""
        self.sent, self.received, tables = Numbers(), Numbers(), Tables({0: Group(TOKENS)})
        self.sender, self.receiver = (
            Sender(self.engines[0], tables, self.sent, self.setup, mark, written_late),
            Receiver(self.engines[1], tables, self.received, self.setup, at_decode, written_late, is_first=True, copy=lambda call: None),
        )
        self.room, self.target[:] = next(numbers), 0
        self.sender.open(Open(7, self.room, prompt))

    def send(self, blocks=SOURCE):
        self.sender.send(Send(7, "there", PROMPT.length, blocks))

    def receive(self, **more):
        self.receiver.receive(replace(Receive("here", self.room, Prefill("p"), PROMPT, 0, TARGET), **more))

    def end(self):
        """Waits until both sides have freed their blocks. Reports whether the load has succeeded."""
        until(lambda: self.sender.finished() == {"there"})
        found = []
        until(lambda: found.append(self.receiver.finished()) or found[-1][0])
        assert found[-1][0] == {"here"} and not self.sender.finished() and self.receiver.finished() == (set(), set())
        return not found[-1][1]

    def close(self):
        for engine, node in zip(self.engines, self.nodes, strict=True):
            engine.close()
            node.kill()


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    made = Workers(tmp_path_factory.mktemp("workers"))
    yield made
    made.close()


@pytest.fixture
def workers(shared):
    shared.renew()
    return shared


def test_only_what_decode_lacks_moves(workers):
    workers.send()
    assert not workers.sender.finished(), "the blocks are kept for decode"
    workers.receive(prefix=4)
    assert workers.end()
    want = np.zeros_like(workers.target)
    want[2], want[7, :3] = workers.source[3], workers.source[9, :3]
    assert (workers.target == want).all()
    workers.sender.news()
    assert workers.sent.take()["bytes"] == [7 * ROW] and summary(workers.received.take())["rooms"] == 1


@pytest.mark.parametrize(("limit", "silence"), [(480, 30), (2000, 30), (20, 20)])
def test_a_computed_prompt_has_all_of_decodes_limit_for_its_writing(workers, limit, silence):
    workers.receiver._setup = replace(workers.setup, decode_limit=limit)
    link = workers.engines[1]._link
    with mock.patch.object(workers.engines[1], "_ask", wraps=workers.engines[1]._ask) as ask:
        workers.receive(prefill=Prefill("p", opened=True))
    room, message = ask.call_args.args
    assert (message.receive.limit_ms, message.receive.opened_limit_ms) == (1000 * silence, 1000 * limit)
    until(lambda: workers.sender.news().granted == [7])
    with mock.patch.object(limits, "FLOOR_TOKENS", 0.001):  # the prompt counts as a long one
        node_ends = room.deadline + silence + PROMPT.length / limits.FLOOR_TOKENS
        assert not link._tenures.current.overdue(node_ends)
        assert link._tenures.current.overdue(node_ends + 3 * limit) == [room]
    workers.send()
    assert workers.end()


def test_a_grant_tells_prefill_the_prefix(workers):
    workers.receive(prefix=4)
    until(lambda: workers.sender.news().granted == [7])
    assert workers.sender._rooms[7].prefix == 4
    workers.send()
    assert workers.end()


def test_a_grant_and_a_failure_are_each_reported_once(workers):
    workers.receive()
    until(lambda: workers.sender.news().granted == [7])
    assert not workers.sender.news().granted
    workers.receiver.drop(Drop("here", "the client left"))
    until(lambda: "the client left" in workers.sender.news().failed.get(7, ""))
    workers.send()  # the scheduler may not know of the failure yet
    assert not workers.end() and not workers.sender.news().failed


@pytest.mark.parametrize(
    ("sent", "asked", "why"),
    [
        (SOURCE, {"prompt": Prompt(11, b"other")}, "prompt-differs"),
        (SOURCE, {"blocks": [[20, 2]]}, "want one for each token from 0 to 11"),
        ([[5, 0, 9]], {}, "want one for each token from 0 to 11"),
    ],
)
def test_a_wrong_request_fails_on_both_sides_and_moves_nothing(workers, caplog, sent, asked, why):
    workers.send(sent)
    workers.receive(**asked)
    assert not workers.end() and why in caplog.text and not workers.target.any()


def test_a_server_that_may_not_meet_its_prefill_warns_and_says_what_to_set(workers, caplog):
    for _ in range(limits.DROUGHT_REQUESTS):
        assert "NO KV CACHE ARRIVES" not in caplog.text
        workers.receive(room=next(numbers), prefill=Prefill("far", opened=True, contact="127.0.0.1:1"))
        until(lambda: workers.receiver.finished()[1])
    assert "NO KV CACHE ARRIVES" in caplog.messages[-2] and "KVFERRY_CONTACT_NETWORKS" in caplog.messages[-2]


def test_without_its_prefill_a_request_fails_at_once(workers, caplog):
    workers.receive(prefill=Prefill("gone"))
    assert workers.receiver.finished() == ({"here"}, {"here"}) and "not paired with prefill instance gone" in caplog.text


@pytest.mark.parametrize("instance", ["p", ""])
@pytest.mark.parametrize(("field", "waits"), [("link", True), ("silent", True), ("roster", False), ("layers", False)])
def test_a_load_waits_for_a_pair_that_lacks_only_its_link(workers, instance, field, waits):
    workers.send()
    workers.receiver.engine = engine = mock.Mock(wraps=workers.engines[1])
    engine.pairs = {"p": Pair("p", "d", False, (Reason(field, "", "", "", "why"),))}
    workers.receive(prefill=Prefill(instance))
    assert workers.end() == waits


@pytest.mark.parametrize(("reason", "counted"), [(NOT_NEEDED, False), (FAILED_ELSEWHERE, False), ("the client left", True)])
def test_a_cache_that_decode_does_not_need_is_no_failure(workers, reason, counted):
    workers.receiver.decline(Decline(workers.room, Prefill("p"), reason))
    until(lambda: workers.sender.news().failed)
    assert workers.sent.data["failures"] == ({"aborted": 1} if counted else {})


def test_a_decline_or_an_abort_frees_the_blocks(workers):
    workers.send()
    workers.receiver.decline(Decline(workers.room, Prefill("p"), "the client left"))
    until(workers.sender.finished)
    workers.renew()
    workers.send()
    workers.sender.abort(Abort(7, "reset"))
    workers.receive()
    assert not workers.end()


@pytest.mark.parametrize(("starved", "lease"), [(True, "VLLM_SHORT_LEASE_SECONDS"), (False, "VLLM_LEASE_SECONDS")])
def test_a_cache_outlasts_its_lease_while_its_request_waits_at_decode(shared, monkeypatch, starved, lease):
    monkeypatch.setattr(limits, lease, 3)
    shared.engines[0].starved(starved)
    shared.renew()
    shared.send()
    shared.receiver.expect(Expect(shared.room, Prefill("p")))
    shared.sender.open(Open(8, next(numbers), PROMPT))
    shared.sender.send(Send(8, "forgotten", PROMPT.length, SOURCE))
    until(lambda: shared.sender.finished() == {"forgotten"}, 25)
    shared.receive()
    assert shared.end()


@pytest.mark.parametrize("side", ["prefill", "decode"])
def test_blocks_are_kept_while_an_order_copies_them(workers, side):
    held = Held(ring_of(workers.engines[side == "decode"]).cache)
    try:
        workers.send()
        workers.receive()
        assert held.reached.wait(30)
        workers.sender.abort(Abort(7, "reset"))
        workers.receiver.drop(Drop("here", "the client left"))
        room = workers.sender._held["there"] if side == "prefill" else workers.receiver._loads["here"].room
        until(lambda: room.cause)
        freed = workers.sender.finished() if side == "prefill" else workers.receiver.finished()[0]
        assert not freed, "an order still copies the blocks"
    finally:
        held.release()
    assert not workers.end()


def test_a_cache_waits_for_the_draft_of_its_step_but_not_for_later_steps(shared):
    """A draft model writes its rows after the step's token has left."""
    late, waited = shared.source[SOURCE[0]].copy(), []

    class Mark:
        def __init__(self):
            self.step = step

        def synchronize(self):
            waited.append(self.step)
            shared.source[SOURCE[0]] = late

    shared.source[SOURCE[0]] = 0
    shared.renew(mark=Mark, written_late=True)
    for step in (4, 5, 6):
        shared.sender.begin(step)
    shared.sender.send(Send(7, "there", PROMPT.length, SOURCE, step=4))
    shared.receive()
    assert shared.end()
    assert (shared.target[TARGET[0][0]] == late[0]).all(), "the rows left before the draft had written them"
    assert waited == [5]


@pytest.mark.parametrize(("drafts", "page_tokens", "waits"), [(False, 1, False), (True, 1, True), (False, TOKENS, True)])
def test_drafts_and_whole_pages_wait_for_the_last_step_of_their_request(drafts, page_tokens, waits):
    model = Model("m", [*MODEL.components, opaque.pages("index", [0], 64, page_tokens, 1)])
    assert Described(Rank(), Size(), model, None, drafts).written_late == waits


def test_checksums_arrive_with_their_cache_unless_they_are_too_long(tmp_path, caplog):
    with contextlib.closing(Workers(tmp_path, checksums=True)) as workers:
        most = limits.VALUE_BYTES - 4
        for sums, arrives in ((b"\0sums\0", True), (b"s" * most, True), (b"", False), (b"s" * (most + 1), False)):
            assert "--block-size" not in caplog.text
            workers.renew()
            workers.sender.send(Send(7, "there", PROMPT.length, SOURCE, checksums=sums))
            workers.receive()
            assert workers.end()
            assert workers.receiver.take_checksums() == ({"here": sums} if arrives else {}) and not workers.receiver.take_checksums()
    assert "--block-size" in caplog.text


def test_each_cache_group_has_its_own_table():
    tables = Tables({0: Group(4, 7), 1: Group(4), 2: Group(4, None)})
    assert tables.of(4, 16, [[0, 0, 3, 4], [1, 2, 5, 6, 8], [0, 0, 0, 7]]) == [
        Pages([3, 4], 8, group=1),
        Pages([2, 5, 6], 4, group=2),
        Pages([7], group=3),
    ]
    for wrong, why in (
        ([[0, 0, 0, 4], [1] * 4, [7]], "from 8 to 16"),
        ([[1] * 4, [1] * 3, [7]], "from 4 to 16"),
        ([[1] * 4] * 2 + [[7, 0]], "state"),
    ):
        with pytest.raises(ValueError, match=why):
            tables.of(4, 16, wrong)


def test_a_block_may_have_several_pages():
    assert Tables({0: Group(8)}, 2).of(8, 19, [[1, 5, 3]]) == [Pages([10, 11, 6], 8, group=1)]


@pytest.mark.parametrize(
    ("group", "length", "blocks", "want"),
    [
        (Group(4, None, scratch=2), 9, [0, 0, 7, 8, 9], [Pages([7], group=3)]),
        (Group(4, 8, chunked=True), 13, [0, 0, 7, 8], [Pages([7, 8], 8, group=3)]),
        (Group(4, 8, chunked=True), 16, [0, 0, 0, 0], []),
        (Group(4, ranks=2), 17, [7, 8, 9, 0, 0], [Pages([7, 8, 9], group=3)]),
    ],
)
def test_a_table_has_the_blocks_that_its_group_keeps(group, length, blocks, want):
    """The worker is a stage without layers of the first two groups."""
    assert Tables({2: group}).of(0, length, [[1], [2], blocks]) == want
