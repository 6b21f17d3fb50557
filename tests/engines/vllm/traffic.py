"""Tests successful requests: concurrent ones, late ones, and those of each router."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

from .. import searches, tiny
from ..fault import build_without_copying, in_place_of
from ..lab import ROOT, wrong
from ..models import WIDE_HEADS, prompts
from ..requests import Answer
from . import routers
from .lab import Lab
from .servers import BLOCK, LONGEST, Pair, Role

AT_ONCE = 8
# From 5 to 500 tokens.
LENGTHS = tuple(5 + 43 * number % 496 for number in range(24))
# A decode server may compile a kernel for this long. It is more than the lease of a prefill server that lacks blocks.
LATE_S = 35
# The cache of one token of WIDE_HEADS: keys and values, in float32.
TOKEN_BYTES = 2 * WIDE_HEADS.layers * WIDE_HEADS.key_value_heads * WIDE_HEADS.head_size * 4
# Killed nodes restart within a second, and must then find each other again.
BACK_S = 60
# A server updates its metrics in its next step.
COUNTED_S = 30


def base(lab: Lab) -> Pair:
    """Returns the servers that most tests share."""
    model = lab.model(WIDE_HEADS)
    return lab.pair(Role(model), Role(model, core=1))


def router(lab: Lab) -> str:
    """Requests through vllm-router get the right answers, and all their caches are transferred."""
    servers = base(lab)
    asked = prompts(seed=11, lengths=LENGTHS)
    with routers.vllm_router([servers.prefill], [servers.decode], lab.environment(), lab.scratch()) as ask, all_moved(servers, asked):
        check(lab, asked, together(ask, asked))
    return f"{len(asked)} of {len(asked)} answers are right, {AT_ONCE} at once"


def control(lab: Lab) -> str:
    """Every answer is wrong if the nodes copy nothing. This proves that the other tests depend on the transferred cache."""
    servers = base(lab)
    faulty = build_without_copying(ROOT, lab.scratch())
    asked = prompts(seed=12, lengths=LENGTHS[:8])
    with in_place_of(lab.program_path, faulty):
        restart_nodes(servers)
        with all_moved(servers, asked):
            answers = together(lambda prompt: routers.nixl(servers, prompt), asked)
    restart_nodes(servers)
    right = len(asked) - len(wrong(lab.oracle(lab.model(WIDE_HEADS)), asked, answers))
    assert right == 0, f"{right} of {len(asked)} answers are right although nothing was copied"
    return f"0 of {len(asked)} answers are right without copies"


def conversation(lab: Lab) -> str:
    """Of a prompt that continues an earlier one, only what decode lacks moves."""
    servers = base(lab)
    history, new = prompts(seed=13, lengths=(25 * BLOCK, 40))
    for way in (routers.nixl, routers.both):
        with all_moved(servers, [history]):
            check(lab, [history], [way(servers, history)])
        before = servers.decode.metrics()["vllm:kvferry_bytes_total"]
        with all_moved(servers, [history + new]):
            check(lab, [history + new], [way(servers, history + new)])
        moved = servers.decode.metrics()["vllm:kvferry_bytes_total"] - before
        assert moved == len(new) * TOKEN_BYTES, f"got {moved / TOKEN_BYTES} tokens, want the {len(new)} new ones"
        history = history[::-1]
    return f"{len(new)} of {len(history + new)} tokens move"


def late(lab: Lab) -> str:
    """A cache is still available if decode gets the request LATE_S after prefill's answer."""
    servers = base(lab)
    asked = prompts(seed=14, lengths=(300, 40))
    params = [routers.prefill(servers, prompt) for prompt in asked]
    time.sleep(LATE_S)
    with all_moved(servers, asked):
        check(lab, asked, [routers.decode(servers, *each) for each in zip(asked, params, strict=True)])
    return f"{LATE_S} s after prefill's answer the cache is still there"


def replayed(lab: Lab) -> str:
    """Requests in each router's format get the right answers."""
    servers = base(lab)
    ways: tuple[Callable[[Pair, list[int]], Answer], ...] = (routers.nixl, routers.dynamo, routers.mooncake, routers.push)
    for number, way in enumerate(ways):
        asked = prompts(seed=20 + number, lengths=(5, 64, 200, 333))
        with all_moved(servers, asked):
            check(lab, asked, together(lambda prompt, way=way: way(servers, prompt), asked))
    asked = prompts(seed=30, lengths=(5, 64, 200, 333))
    mooncake = routers.vllm_router([servers.prefill], [servers.decode], lab.environment(), lab.scratch(), "mooncake")
    with mooncake as ask, all_moved(servers, asked):
        check(lab, asked, together(ask, asked))
    return f"{', '.join(way.__name__ for way in ways)}, and vllm-router in mooncake mode"


def small_cache(lab: Lab) -> str:
    """If each cache holds only two of the longest requests, the others wait, and none fails or is recomputed."""
    model = lab.model(WIDE_HEADS)
    small = ("--kv-cache-memory-bytes", str((2 * LONGEST + BLOCK) * TOKEN_BYTES))
    servers = lab.pair(Role(model, options=small), Role(model, options=small, core=1))
    asked = prompts(seed=15, lengths=[200 + 97 * number % 800 for number in range(16)])
    for way in (routers.nixl, routers.both):
        with all_moved(servers, asked):
            check(lab, asked, together(lambda prompt, way=way: way(servers, prompt), asked))
        asked = prompts(seed=16, lengths=[200 + 97 * number % 800 for number in range(16)])
    return f"{2 * len(asked)} requests of up to {max(map(len, asked))} tokens, {AT_ONCE} at once, in caches of {2 * LONGEST}"


def together(ask: Callable[[list[int]], Answer], asked: Sequence[list[int]]) -> list[Answer]:
    """Sends prompts, AT_ONCE at a time."""
    with ThreadPoolExecutor(AT_ONCE) as threads:
        return list(threads.map(ask, asked))


def check(lab: Lab, asked: Sequence[Sequence[int]], answers: Sequence[Answer]) -> None:
    """Raises if an answer differs from the oracle's."""
    errors = wrong(lab.oracle(lab.model(WIDE_HEADS)), asked, answers)
    assert not errors, "\n".join(errors)


@contextlib.contextmanager
def all_moved(servers: Pair, asked: Sequence[object]) -> Iterator[None]:
    """Raises unless decode loads exactly one cache per prompt."""
    before = servers.decode.loaded()
    yield
    until = time.monotonic() + COUNTED_S
    while (loaded := servers.decode.loaded() - before) != len(asked):
        assert time.monotonic() < until, f"decode loaded the caches of {loaded} of {len(asked)} prompts"
        time.sleep(0.1)


def check_free(servers: Pair) -> None:
    """Raises if blocks stay in use though no request is open."""
    servers.prefill.wait_until_idle()
    servers.decode.wait_until_idle()


def restart_nodes(servers: Pair) -> None:
    """Kills both nodes, and waits until a cache moves again."""
    for server in (servers.prefill, servers.decode):
        server.node().kill()
    wait_until_moving(servers)


def wait_until_moving(servers: Pair) -> None:
    """Waits until a cache moves, after a node or an engine was killed."""
    until = time.monotonic() + BACK_S
    before = servers.decode.loaded()
    while servers.decode.loaded() == before:
        assert time.monotonic() < until, f"no cache moves after {BACK_S} s"
        routers.nixl(servers, tiny.prompts(time.time_ns(), [40])[0])  # every model has these tokens


def ids(lab: Lab) -> str:
    """A search finds the rooms of a single prompt, of a list and of samples, and calls other IDs similar."""
    servers, name, found = base(lab), f"bench-{time.time_ns()}", set()
    one, two, three, four = prompts(time.time_ns(), [40] * 4)
    for number, prompt, samples in ((199, one, 1), (20, [two, three], 1), (21, four, 3)):
        request, fields = f"{name}-{number}", {"n": samples, "temperature": 1}
        answer = routers.decode(servers, prompt, routers.prefill(servers, prompt, request, **fields), request, **fields)
        assert answer.status == HTTPStatus.OK, f"{request}: {answer}"
        for wanted in (request, answer.content["id"]):
            found |= searches.finds(lab.program_path, servers.decode.log(), wanted, rooms=1)  # prefill answers with one cache
    assert any(each[0].isdigit() for each in found), f"got {found}, want a sample's ID among them"
    searches.finds(lab.program_path, servers.decode.log(), f"cmpl-{name}-19", rooms=1, similar=True)
    return f"the client's IDs and those in the answers find {', '.join(sorted(found))}"
