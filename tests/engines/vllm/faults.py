"""Tests engines and nodes that die, clients that disconnect, and invalid parameters."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

from .. import stops
from ..models import WIDE_HEADS, prompts
from ..requests import NO_ANSWER
from . import routers
from .lab import Lab
from .params import WRONG
from .servers import KVFERRY, UNCOMPILED, Pair, Role
from .tiny_pairs import wait
from .traffic import base, check, check_free, wait_until_moving

# Time for a request to reach a scheduler queue.
QUEUED_S = 0.5
# The servers' --max-num-seqs.
RUNNING = 8


def killed(lab: Lab) -> str:
    """A request in the middle of its transfer gets the same tokens when a node or prefill's engine dies. No other engine dies."""
    servers = base(lab)
    killers: dict[str, Callable[[], None]] = {
        "prefill's node": lambda: servers.prefill.node().kill(),
        "decode's node": lambda: servers.decode.node().kill(),
        "prefill's engine": servers.prefill.process.kill,
    }
    took = []
    for name, kill in killers.items():
        (prompt,) = prompts(time.time_ns(), [1000])
        params, failed = routers.prefill(servers, prompt), servers.decode.failed()
        with ThreadPoolExecutor(1) as thread, servers.prefill.stopped():  # so that its orders stay open
            answer = thread.submit(routers.decode, servers, prompt, params)
            wait(servers.decode.rooms, "decode to ask for the cache")
            kill()
            check(lab, [prompt], [answer.result()])
        took.append(f"{name} {answer.result().seconds:.1f} s")
        servers.decode.check_alive()
        if kill != servers.prefill.process.kill:
            servers.prefill.check_alive()
        assert servers.decode.failed() > failed, "decode did not count the failed transfer"
        servers = base(lab)  # restarts the prefill server if it was killed
        wait_until_moving(servers)
        check_free(servers)
    return f"all tokens are right; answered after the death of {', '.join(took)}"


def stopped(lab: Lab) -> str:
    """A server that is stopped leaves no trace, although vLLM kills its workers. One that is killed is shown as lost."""
    lab.stop()  # earlier tests have killed nodes
    model = lab.model(WIDE_HEADS)
    summary = stops.run(lambda: lab.pair(Role(model), Role(model, tensor_parallel=2, environment=UNCOMPILED)), ranks=2)
    lab.stop()
    return summary


def restarted(lab: Lab) -> str:
    """After prefill has restarted under the same engine_id, decode does not wait for a cache from before."""
    model = lab.model(WIDE_HEADS)
    roles = Role(model, connector=KVFERRY | {"engine_id": "fixed"}), Role(model, core=1)
    servers, (prompt,) = lab.pair(*roles), prompts(time.time_ns(), [100])
    params = routers.prefill(servers, prompt)
    servers.prefill.process.stop()
    wait_until_moving(servers := lab.pair(*roles))
    answer = routers.decode(servers, prompt, params)
    check(lab, [prompt], [answer])
    assert "does not know the room" in servers.decode.log()
    return f"decode computes the prompt, and answers after {answer.seconds:.1f} s"


def leaving(lab: Lab) -> str:
    """A client that disconnects at any stage leaks no pages and does not corrupt the prefix cache."""
    servers = base(lab)
    for leave in (_leave_queue, _leave_transfer, _leave_answer):
        asked = leave(servers)
        check_free(servers)
        check(lab, asked, [routers.nixl(servers, prompt) for prompt in asked])
    return "in decode's queue, while the cache is computed, and in the middle of the answer"


def _leave_queue(servers: Pair) -> list[list[int]]:
    """The client disconnects while its request is queued behind others at decode."""
    prompt, *others = prompts(time.time_ns(), [300] + [10] * RUNNING)
    params = routers.prefill(servers, prompt)
    with ThreadPoolExecutor(RUNNING) as threads:
        busy = [threads.submit(servers.decode.complete, other, max_tokens=900) for other in others]
        time.sleep(QUEUED_S)
        assert servers.decode.complete(prompt, timeout=QUEUED_S, kv_transfer_params=params).status == NO_ANSWER
        assert not any(one.done() for one in busy), "another request finished too early, so this one may have left decode's queue"
    return [prompt]


def _leave_transfer(servers: Pair) -> list[list[int]]:
    """The client disconnects while decode waits for the cache: once before prefill starts, and once while it computes."""
    asked = prompts(time.time_ns(), [1000, 1000])
    for prompt, together in zip(asked, (False, True), strict=True):
        transfer = {"transfer_id": str(uuid.uuid4())}
        with ThreadPoolExecutor(1) as thread:
            if together:
                there = thread.submit(servers.prefill.complete, prompt, max_tokens=1, kv_transfer_params=routers.TO_PREFILL | transfer)
            params = {"do_remote_prefill": True, **transfer}
            assert servers.decode.complete(prompt, timeout=0.1, kv_transfer_params=params).status == NO_ANSWER
            if not together:
                there = thread.submit(servers.prefill.complete, prompt, max_tokens=1, kv_transfer_params=routers.TO_PREFILL | transfer)
            assert there.result().status == HTTPStatus.OK, f"prefill: {there.result()}"
    return asked


def _leave_answer(servers: Pair) -> list[list[int]]:
    """The client disconnects while decode generates."""
    (prompt,) = prompts(time.time_ns(), [200])
    params = routers.prefill(servers, prompt)
    assert servers.decode.complete(prompt, timeout=1, max_tokens=800, kv_transfer_params=params).status == NO_ANSWER
    return [prompt]


def params(lab: Lab) -> str:
    """Any kv_transfer_params yields the right tokens or an error, and the servers survive."""
    servers = base(lab)
    statuses: list[int] = []
    for value in (*WRONG, "text", 7, [1]):
        for server in (servers.prefill, servers.decode):
            (prompt,) = prompts(time.time_ns(), [40])
            answer = server.complete(prompt, kv_transfer_params=value)
            assert answer.status != NO_ANSWER, f"{str(value)[:100]}: {answer}"
            if answer.status == HTTPStatus.OK:
                check(lab, [prompt], [answer])
            statuses.append(answer.status)
    servers.prefill.check_alive()
    servers.decode.check_alive()
    check_free(servers)
    return ", ".join(f"{statuses.count(status)} times {status}" for status in sorted(set(statuses)))
