"""When the connector's workers name blocks ahead of a Send, and what a load waits for. Real nodes, without vLLM."""

from __future__ import annotations

import contextlib
from unittest import mock

import pytest
from engines.orders import Held, ring_of

from conftest import until
from kvferry import Prefill, State
from kvferry.vllm.calls import Abort, Clone, Fill, Withdraw
from test_vllm_rooms import PROMPT, SOURCE, TARGET, Workers, numbers

WHOLE = PROMPT.length
PROOF = (1 << 64) - 2


class Gpu:
    """Runs its queued work only when somebody waits for an event after it."""

    def __init__(self):
        self.queued = []

    def mark(self):
        before = list(self.queued)

        def synchronize():
            for work in [work for work in before if work in self.queued]:
                self.queued.remove(work)
                work()

        return mock.Mock(synchronize=synchronize)


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with contextlib.closing(Workers(tmp_path_factory.mktemp("workers"))) as made:
        yield made


@pytest.fixture
def named(shared):
    """The last token of each chunk that prefill's worker has named, and whether it was the last chunk."""
    chunks, chunk = [], shared.engines[0].chunk

    def note(room, tokens, *more, last=False, **fields):
        chunks.append((tokens, last))
        chunk(room, tokens, *more, last=last, **fields)

    with mock.patch.object(shared.engines[0], "chunk", note):
        yield chunks


def step(workers, number, *calls):
    for call in calls:
        {Fill: workers.sender.fill, Withdraw: workers.sender.withdraw}[type(call)](call)
    workers.sender.begin(number)


def grant(workers, **more):
    workers.receive(**more)
    until(lambda: workers.sender._rooms[7].state is not State.OPEN)


def has_arrived(workers, blocks):
    rows = [(block, min(4, WHOLE - 4 * block)) for block in range(blocks)]
    return all((workers.target[TARGET[0][at], :count] == workers.source[SOURCE[0][at], :count]).all() for at, count in rows)


def test_a_grant_names_the_blocks_of_a_secret_room_without_a_step(shared, named):
    shared.renew()
    step(shared, 1, Fill(7, WHOLE, SOURCE, 1, is_secret=True))
    step(shared, 2)
    assert not named, "named too early"
    shared.receive()
    until(lambda: shared.receiver.finished() == ({"here"}, set()))
    assert has_arrived(shared, 3)
    until(lambda: shared.sender.news() and not shared.sender._rooms)
    assert not shared.sender.finished(), "vLLM takes a report only for a request that it knows to have finished"
    shared.send()
    assert shared.sender.finished() == {"there"} and named == [(WHOLE, True)] and not shared.sender._early


@pytest.mark.parametrize("in_chunks", [False, True])
def test_a_grant_with_the_proof_names_the_blocks_without_a_step(shared, named, in_chunks):
    shared.renew()
    step(shared, 1, Fill(7, WHOLE, SOURCE, 1, proof=PROOF, in_chunks=in_chunks))
    shared.receive(prefill=Prefill("p", proof=PROOF), recomputes=True)
    until(lambda: shared.receiver.finished() == ({"here"}, set()))
    until(lambda: shared.sender._rooms[7].state is State.COMPLETE)
    assert has_arrived(shared, 3) and shared.sender.news().answered == [7]
    shared.send()
    until(lambda: shared.sender.finished() == {"there"})
    assert named == [(WHOLE, True)]


@pytest.mark.parametrize("proof", [pytest.param(0, id="missing"), pytest.param(PROOF - 1, id="stale")])
def test_only_the_proof_of_the_last_fill_spares_the_send(shared, named, proof):
    shared.renew()
    grant(shared, prefill=Prefill("p", proof=proof), recomputes=True)
    step(shared, 1, Fill(7, WHOLE, [[11, 12, 13]], 1, proof=PROOF))
    step(shared, 2)
    assert not named, "named too early"
    assert [shared.sender.news().answered for _ in range(2)] == [[7] * bool(proof), []]
    step(shared, 3, Withdraw(7, "preempted"))
    shared.send()
    assert shared.end() and has_arrived(shared, 3)


def test_a_send_names_the_blocks_if_no_grant_has(shared, named):
    shared.renew()
    step(shared, 1, Fill(7, WHOLE, SOURCE, 1, is_secret=True))
    shared.send()
    shared.receive()
    assert shared.end() and has_arrived(shared, 3) and named == [(WHOLE, True)]


def test_a_grant_waits_for_the_step_of_a_cache_that_is_written_late(shared, named):
    gpu = Gpu()
    shared.renew(mark=gpu.mark, written_late=True)
    step(shared, 1, Fill(7, WHOLE, SOURCE, 1, is_secret=True))
    gpu.queued.append(lambda: shared.source.__imul__(0.5))
    grant(shared)
    shared.sender._name_due()
    assert not named, "named too early"
    step(shared, 2)
    until(lambda: shared.receiver.finished()[0])
    assert not gpu.queued and has_arrived(shared, 3)


def test_blocks_that_a_grant_has_named_are_kept_until_their_failed_room_is_quiet(shared):
    shared.renew()
    held = Held(ring_of(shared.engines[0]).cache)
    try:
        step(shared, 1, Fill(7, WHOLE, SOURCE, 1, is_secret=True))
        shared.receive()
        assert held.reached.wait(30)
        shared.sender.abort(Abort(7, "reset"))
        until(lambda: shared.sender.news().failed)
        shared.send()
        assert not shared.sender.finished(), "an order still copies the blocks"
    finally:
        held.release()
    until(shared.sender.finished)


def test_each_chunk_moves_after_its_step_and_the_last_one_after_its_send(shared, named):
    gpu = Gpu()
    shared.renew(mark=gpu.mark)
    grant(shared, recomputes=True)
    # Each step has its last token, and the ends of the chunks that are named when it begins.
    for number, (end, want) in enumerate([(6, []), (WHOLE, [4]), (0, [4, 8])], 1):
        step(shared, number, *[Fill(7, end, SOURCE, number, in_chunks=True)] * bool(end))
        assert named == [(tokens, False) for tokens in want], "named too early, or not at all"
        until(lambda want=want: has_arrived(shared, len(want)))
        assert not gpu.queued, "the rows left before their step had run"
        gpu.queued.append(lambda: None)
    assert shared.sender._rooms[7].state is State.GRANTED
    shared.send()
    assert shared.end() and has_arrived(shared, 3)


def test_a_late_grant_takes_the_chunks_of_earlier_steps_at_once(shared, named):
    shared.renew()
    for number, end in enumerate((4, 8, WHOLE), 1):
        step(shared, number, Fill(7, end, SOURCE, number, in_chunks=True))
    shared.receive(recomputes=True)
    until(lambda: has_arrived(shared, 2))
    assert named == [(8, False)]
    shared.send()
    assert shared.end()


@pytest.mark.parametrize("why", ["cannot", "late"])
def test_chunks_wait_and_survive_a_preemption_if_decode_cannot_recompute_or_rows_are_written_late(shared, named, why):
    shared.renew(written_late=why == "late")
    grant(shared, recomputes=why == "late")
    step(shared, 1, Fill(7, 8, [[11, 12]], 1, in_chunks=True))
    step(shared, 2)
    assert not named, "named too early"
    step(shared, 3, Withdraw(7, "preempted"))
    shared.send()
    assert shared.end() and has_arrived(shared, 3)


@pytest.mark.parametrize("loss", ["withdrawn", "unnoticed"])
def test_a_room_whose_named_blocks_are_lost_fails(shared, caplog, loss):
    """After a preemption, the request may get the same blocks again, in which another prompt has been meanwhile."""
    shared.renew()
    grant(shared, recomputes=True)
    step(shared, 1, Fill(7, 8, SOURCE if loss == "withdrawn" else [[11, 12]], 1, in_chunks=True))
    step(shared, 2)
    step(shared, 3, *[Withdraw(7, "preempted")] * (loss == "withdrawn"))
    shared.send()
    assert not shared.end(), "the room has completed with the bytes of another prompt"
    assert ("preempted" if loss == "withdrawn" else "an earlier chunk named page 11") in caplog.text


def test_a_room_that_ends_before_its_send_is_forgotten(shared):
    shared.renew()
    step(shared, 1, Fill(7, WHOLE, SOURCE, 1, is_secret=True))
    shared.sender.abort(Abort(7, "the client left"))
    until(lambda: shared.sender.news().failed)
    step(shared, 2, Fill(7, WHOLE, SOURCE, 2, is_secret=True))
    assert not shared.sender._early


@pytest.mark.parametrize("stage", ["waiting", "granted", "named"])
def test_an_abort_forgets_the_blocks_without_a_further_step(shared, stage):
    """An idle vLLM asks for no news after the step that has brought the abort."""
    shared.renew()
    if stage != "waiting":
        grant(shared, recomputes=True)
    step(shared, 1, Fill(7, 8, SOURCE, 1, in_chunks=True))
    if stage == "named":
        step(shared, 2)
    shared.sender.abort(Abort(7, "the client left"))
    assert not shared.sender._early
    until(lambda: shared.sender.news().failed)
    if stage != "waiting":
        until(lambda: shared.receiver.finished()[0])  # the next case takes the same blocks


@pytest.mark.parametrize("work", ["none", "step", "clone", "draft"])
def test_a_load_waits_for_work_on_its_blocks_and_for_no_other(shared, work):
    gpu = Gpu()
    shared.renew(at_decode=gpu.mark, written_late=work == "draft")
    shared.receive(request="first", room=next(numbers))  # it waits for the server's start
    gpu.queued.append(lambda: shared.target.fill(0))
    if work == "step":
        shared.receiver.follow_gpu()
    elif work == "clone":
        shared.receiver.copy(Clone("sample", WHOLE, 0, TARGET, SOURCE))
        shared.receiver.finished()
    shared.engines[1].abort(shared.receiver._loads["first"].room, "it has served its purpose")
    until(lambda: shared.receiver.finished()[0])
    shared.send()
    shared.receive()
    assert shared.end()
    assert bool(gpu.queued) == (work == "none"), "the load can be overwritten" if gpu.queued else "it has waited for the model"
