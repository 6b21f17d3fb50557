"""What the steps of vLLM's scheduler tell the workers about the blocks that they fill, without vLLM."""

from __future__ import annotations

import dataclasses
from types import SimpleNamespace

import pytest

from kvferry.plugin.weights import Weights
from kvferry.vllm.cache.groups import Group
from kvferry.vllm.calls import FAILED_ELSEWHERE, Abort, Fill, News, Open, Refuse, Send, Withdraw
from kvferry.vllm.params import read, room_of
from kvferry.vllm.scheduler.decode import touches_blocks
from kvferry.vllm.scheduler.prefill import Plan
from test_vllm_prefill import STATE, WINDOWS, is_empty, kinds
from test_vllm_scheduler import FROM, SETUP, SIZE, TO_PREFILL, Server, Status

LENGTH, KNOWN = 11, TO_PREFILL | {"transfer_id": "t"}
IMAGE = SimpleNamespace(modality="image", identifier="a", data=None, mm_position=SimpleNamespace(offset=0, length=4))


class Prefill(Server):
    """A server that computes prompts in steps."""

    def __init__(self, **more):
        super().__init__(**{"receives": False, "tells_steps": True, "is_tested": True} | more)

    def admit(self, name="a", params=TO_PREFILL, max_tokens=1):
        made = self.new(name, LENGTH, params, max_tokens=max_tokens)
        self.schedule(made)
        return made

    def compute(self, first=0, end=LENGTH, name="a", preempted=()):
        """Returns the calls of a step that computes these tokens."""
        plan = Plan(
            {name: end - first}, preempted, lambda name, end: [self.blocks[name][: -(-end // SIZE)]] * len(self.scheduler._setup.groups)
        )
        return self.scheduler.step({name: first} if end > first else {}, plan)[0]


def test_the_last_step_of_a_prompt_tells_its_blocks():
    server = Prefill()
    made = server.admit()
    (opened,) = server.compute(0, 6)
    assert server.compute(6) == [Fill(opened.ticket, LENGTH, [server.blocks["a"]], step=2, is_secret=True)]
    assert room_of(server.finish(made)["remote_request_id"]) == opened.room
    assert kinds(server.step()) == [Send]
    server.scheduler.hear(None, ["a"])
    assert is_empty(server)


def test_each_step_tells_its_blocks_if_the_router_knows_the_room():
    server = Prefill()
    server.admit(params=KNOWN)
    fills = [call for first, end in ((0, 6), (6, LENGTH)) for call in server.compute(first, end) if isinstance(call, Fill)]
    assert [(fill.end, fill.blocks, fill.step) for fill in fills] == [(6, [[1, 2]], 1), (LENGTH, [[1, 2, 3]], 2)]
    assert not any(fill.is_secret for fill in fills), "only a secret room's grant proves the finish"
    assert [bool(fill.proof) for fill in fills] == [False, True]


def test_nobody_can_know_a_room_before_its_answer():
    """Neither a client that chooses the request's name, nor one that replays the answer to an earlier request of that name."""
    server, known = Prefill(), {room_of("a")}
    for _ in range(3):
        made = server.admit()
        (opened,) = (call for call in server.compute() if isinstance(call, Open))
        assert opened.room not in known, "a client could know the room"
        transfer = server.finish(made)["remote_request_id"]
        assert len(bytes.fromhex(transfer)) >= 16
        known.add(room_of(transfer))
        server.scheduler.hear(None, ["a"])


def test_nobody_can_know_a_proof_before_its_answer():
    """Neither from the answer to an earlier attempt under the same ID, nor from blocks that were lost."""
    server, known = Prefill(), set()
    for _ in range(3):
        made = server.admit(params=KNOWN)
        for preempted in ([], ["a"]):
            fill = server.compute(preempted=preempted)[-1]
            assert fill.proof not in known, "a client could know the proof"
            known.add(fill.proof)
        assert read(server.finish(made)).proof == fill.proof
        server.scheduler.hear(None, ["a"])


@pytest.mark.parametrize("fault", ["none", "weights", "failed", "short", "moved", "preempted", "retried"])
def test_an_answer_has_a_proof_only_if_vllm_keeps_the_blocks_of_the_last_fill(fault):
    server = Prefill()
    made = server.admit(params=KNOWN)
    opened, fill = server.compute()
    if fault == "weights":
        server.scheduler.use(Weights("files b"))
    elif fault == "failed":
        server.scheduler.hear(News([], {opened.ticket: "a cause"}), [])
    elif fault == "moved":
        server.schedule(made)
    elif fault == "preempted":
        server.compute(0, 0, preempted=["a"])
    retries = [server.admit("b", KNOWN)] if fault == "retried" else []
    answers = [server.finish(one, more=-(fault == "short")) for one in (made, *retries)]
    want = fill.proof if fault == "none" else 0
    assert {read(answer).proof for answer in answers} == {want}, "a grant would name blocks that vLLM has freed or changed"
    assert (Send in kinds(server.step())) == (fault not in ("weights", "failed", "short")), "without a proof, the Send names them"


def test_a_retry_that_ends_first_or_later_gets_no_proof():
    server = Prefill()
    made = server.admit(params=KNOWN)
    _, fill = server.compute()
    early = server.finish(server.admit("b", KNOWN))
    own = server.finish(made)
    late = server.finish(server.admit("c", KNOWN))
    assert [read(answer).proof for answer in (early, own, late)] == [0, fill.proof, 0]


@pytest.mark.parametrize("fault", ["weights", "failed", "short", "moved"])
def test_an_answer_names_a_room_only_if_vllm_keeps_its_blocks(fault):
    server = Prefill()
    made = server.admit()
    opened, _ = server.compute()
    if fault == "weights":
        server.scheduler.use(Weights("files b"))
    elif fault == "failed":
        server.scheduler.hear(News([], {opened.ticket: "the first cause"}), [])
        server.scheduler.hear(News([], {opened.ticket: FAILED_ELSEWHERE}), [])
    elif fault == "moved":
        server.schedule(made)
    named = room_of(server.finish(made, more=-(fault == "short"))["remote_request_id"])
    assert not made.kept and named != opened.room, "a grant would name blocks that vLLM has freed or changed"
    aborted, refused = server.step()
    assert aborted == Abort(opened.ticket, FAILED_ELSEWHERE if fault == "failed" else refused.reason) and is_empty(server)
    assert refused == Refuse(named, "the first cause" if fault == "failed" else aborted.reason), "decode must learn the cause"


@pytest.mark.parametrize("tells_steps", [True, False])
@pytest.mark.parametrize(("beyond", "in_flight", "is_kept"), [(0, 0, True), (1, 1, True), (0, 4, False), (1, 5, False)])
def test_blocks_are_not_sent_while_a_step_still_computes_their_prompt(tells_steps, beyond, in_flight, is_kept):
    server = Prefill(tells_steps=tells_steps)
    made = server.admit()
    server.compute()
    made.num_in_flight_tokens = in_flight
    server.finish(made, more=beyond)
    assert made.kept == is_kept, "a step still writes the blocks" if made.kept else "the prompt is computed"


def test_blocks_outside_a_window_may_go_before_the_finish():
    server = Prefill(groups=[Group(SIZE), Group(SIZE, 2)])
    made = server.admit()
    opened, fill = server.compute()
    made.num_computed_tokens = fill.end
    kept, params = server.scheduler.finish(made, [fill.blocks[0], [0, 0, fill.blocks[1][2]]])
    assert kept and room_of(params["remote_request_id"]) == opened.room


@pytest.mark.parametrize("loss", ["preempted", "fallen", "retried"])
def test_blocks_are_withdrawn_with_the_next_step(loss):
    server = Prefill()
    made = server.admit(params=KNOWN)
    server.compute(0, 8)
    if loss == "retried":
        server.admit("b", KNOWN)
        server.finish(made)
    calls = server.compute(4, 8) if loss == "fallen" else server.compute(0, 0, preempted=["a"] * (loss == "preempted"))
    assert kinds(calls)[:1] == [Withdraw], "the blocks still stand for the room"


def test_a_prompt_that_is_computed_again_in_place_tells_its_blocks_again():
    server = Prefill(is_nested=True)
    made = server.admit()
    opened, _ = server.compute(8)  # another connector has claimed the tokens before
    assert kinds(server.compute(4, 8)) == [Withdraw]
    assert server.compute(8) == [Fill(opened.ticket, LENGTH, [server.blocks["a"]], step=3, is_secret=True)]
    assert room_of(server.finish(made)["remote_request_id"]) == opened.room and made.kept


def test_a_preempted_prompt_tells_its_new_blocks():
    server = Prefill()
    made = server.admit()
    opened, _ = server.compute()
    server.schedule(made)
    withdrawn, fill = server.compute(preempted=["a"])
    assert isinstance(withdrawn, Withdraw) and fill.blocks == [[4, 5, 6]]
    assert room_of(server.finish(made)["remote_request_id"]) == opened.room and made.kept


@pytest.mark.parametrize(
    ("settings", "fields", "rooms"),
    [
        pytest.param({}, {"name": "0_a"}, (TO_PREFILL, KNOWN), id="sample"),
        pytest.param({}, {"max_tokens": 2}, (TO_PREFILL, KNOWN), id="tokens"),
        pytest.param({"receives": True}, {}, (), id="both"),
        pytest.param({"is_nested": True}, {}, (KNOWN,), id="nested"),
        pytest.param({"checksums": True}, {}, (TO_PREFILL, KNOWN), id="checksums"),
        pytest.param({"tells_steps": False}, {}, (TO_PREFILL, KNOWN), id="names"),
        pytest.param({"drops_steps": True}, {}, (TO_PREFILL, KNOWN), id="fault-tolerance"),
        pytest.param({"is_tested": False}, {}, (KNOWN,), id="untested"),
        pytest.param({"groups": WINDOWS}, {}, (KNOWN,), id="windows"),
        pytest.param({"groups": STATE}, {}, (KNOWN,), id="state"),
        pytest.param({"lookahead": 1}, {}, (KNOWN,), id="draft"),
        pytest.param({"sleeps": True}, {}, (KNOWN,), id="sleep"),
    ],
)
def test_blocks_that_may_not_go_ahead_wait_for_their_send(settings, fields, rooms):
    for params in (TO_PREFILL, KNOWN):
        server = Prefill(**settings)
        made = server.admit(params=params, **fields)
        fills = [call for call in server.compute(name=made.request_id) if isinstance(call, Fill)]
        has_gone = any(fill.is_secret or fill.in_chunks for fill in fills)
        assert has_gone == (params not in rooms), f"the blocks have gone ahead: {has_gone}"
        assert any(fill.proof for fill in fills) == (params is KNOWN and TO_PREFILL not in rooms), "the blocks have gone ahead by a proof"


@pytest.mark.parametrize(
    ("settings", "fields", "cause"),
    [
        ({}, {}, ""),
        ({"receives": True}, {}, ""),
        ({"is_nested": True}, {}, ""),
        ({"lookahead": 1, "sleeps": True, "groups": STATE, "is_tested": False}, {}, ""),
        ({"checksums": True, "queues_steps": False}, {}, ""),
        ({"checksums": True}, {}, "enable_kv_checksum"),
        ({"drops_steps": True}, {}, "--enable-fault-tolerance"),
        ({"tells_steps": False}, {}, "this release of vLLM"),
        ({}, {"params": KNOWN}, ""),
        ({}, {"max_tokens": 2}, "max_tokens"),
        ({}, {"name": "0_a"}, "n above 1"),
    ],
)
def test_prefill_says_once_why_it_loses_a_step(caplog, settings, fields, cause):
    server = Prefill(**{"queues_steps": True} | settings)
    for suffix in "xy":
        made = server.admit(**fields | {"name": fields.get("name", "a") + suffix})
        is_whole = any(isinstance(call, Fill) and (call.is_secret or call.proof) for call in server.compute(name=made.request_id))
        server.finish(made, Status.FINISHED_ABORTED)
        assert is_whole == (not cause) or not server.scheduler._setup.queues_steps
    assert [cause in line and "lose up to one step" in line for line in caplog.messages] == [True] * bool(cause)


@pytest.mark.parametrize(("params", "answered", "warns"), [(KNOWN, [], True), (KNOWN, [0], False), (TO_PREFILL, [], False)])
def test_prefill_says_if_no_rank_has_got_a_proof(caplog, params, answered, warns):
    server = Prefill(queues_steps=True, workers=2)
    made = server.admit(params=params)
    server.compute()
    server.finish(made)
    server.scheduler.hear(News([0], {}), [])
    server.scheduler.hear(News([0], {}, answered=answered), [])
    assert ["remote_proof" in line and "lose up to one step" in line for line in caplog.messages] == [True] * warns


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ({}, ""),
        ({"lookahead": 1, "waits_for_drafter": True}, ""),
        ({"sleeps": True, "queues_steps": False}, ""),
        ({"lookahead": 1}, "--speculative-config"),
        ({"is_nested": True}, "MultiConnector"),
        ({"sleeps": True}, "--enable-sleep-mode"),
        ({"drops_steps": True}, "--enable-fault-tolerance"),
        ({"frees_after_steps": False}, "this release of vLLM"),
        ({"groups": STATE, "zeroes_blocks": True}, "with state"),
        ({"zeroes_blocks": True}, "--kv-cache-dtype"),
    ],
)
def test_decode_says_once_why_it_loses_a_step(caplog, settings, cause):
    server = Server(**{"queues_steps": True, "frees_after_steps": True} | settings)
    for name in "ab":
        server.new(name, LENGTH, FROM | {"remote_request_id": name})
    assert [cause in line and "lose up to one step" in line for line in caplog.messages] == [True] * bool(cause)


@pytest.mark.parametrize("names", [("a", "0_a"), ("0_a", "a")])
def test_no_sample_joins_the_room_of_a_single_request(names):
    server = Prefill()
    for name in names:
        server.admit(name)
    assert kinds(server.compute()).count(Open) == 2, "a sample shares the room"


@pytest.mark.parametrize(
    ("recomputes", "more", "media", "says"),
    [
        (True, {}, [], True),
        (False, {}, [], False),
        pytest.param(True, {"remote_media": f"4:{'0' * 64}"}, [], False, id="placeholders"),
        pytest.param(True, {}, [IMAGE], False, id="metadata"),
    ],
)
def test_decode_says_whether_it_can_recompute_a_request(recomputes, more, media, says):
    server = Server(recomputes=recomputes)
    server.schedule(server.new("a", LENGTH, FROM | more, mm_features=media))
    (load,) = server.step()
    assert not server.owner.failed and load.recomputes == says, "decode cannot recompute it" if load.recomputes else "it can"


@pytest.mark.parametrize(
    "field", ["", "new_block_ids_to_zero", "kv_cache_block_copies", "is_nested", "sleeps", "drops_steps", "frees_after_steps", "state"]
)
def test_a_step_touches_the_blocks_of_loads_only_for_a_reason(field):
    setup, output = dataclasses.replace(SETUP, frees_after_steps=True), {"new_block_ids_to_zero": None, "kv_cache_block_copies": None}
    if field in output:
        output[field] = [3]
    elif field == "state":
        setup = dataclasses.replace(setup, groups=[Group(SIZE, None)])
    elif field:
        setup = dataclasses.replace(setup, **{field: not getattr(setup, field)})
    assert touches_blocks(setup, SimpleNamespace(**output)) == bool(field), "a load must wait" if field else "it need not"
