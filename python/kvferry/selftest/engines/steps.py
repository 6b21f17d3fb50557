"""The steps of the selftest, which are the same for all engines. Each returns what it has seen, or raises Failure."""

from __future__ import annotations

import random
from collections.abc import Sequence
from http import HTTPStatus

from ... import limits
from . import model
from .pair import Pair, new_room
from .server import Call, Failure, Server
from .tokens import difference

# Of an answer. Its first token may come from prefill, and each later one reads the whole cache at decode.
_TOKENS = 4
# Of prompts: within a page, around the end of one, longer than a window, and longer than one of prefill's chunks.
_LENGTHS = 5, 32, 33, 70, 150
# Of the prompts whose loads fail together. vLLM's decode has a cache that is sized for them.
_FAILING = model.LONGEST - 16, 70, 70, 70
_SHORT = 40


class Steps:
    """Runs the steps on a pair whose servers have been launched."""

    def __init__(self, pair: Pair) -> None:
        self._pair = pair
        self._source = random.Random(0)
        self._first = [self._prompt(length) for length in _LENGTHS]

    def start(self) -> str:
        """Waits until both servers serve, and their nodes have paired them."""
        pair = self._pair

        def starting() -> str:
            late = next((server for server in pair.servers if not server.serves()), None)
            return f"{late.role} does not serve yet: {late.process.last_line()}" if late else ""

        def unpaired() -> str:
            return "" if all(server.at_node("kvferry_pair_ready") for server in pair.servers) else "the servers are not paired"

        pair.wait(starting, limits.SELFTEST_START_SECONDS)
        for server in pair.servers:
            server.process.note_segments()  # so that they are removed even if the server crashes
        pair.wait(unpaired)
        return "prefill and decode serve, and are paired"

    def tokens(self) -> str:
        """Sends prompts through the pair. A cache that is computed again gives the right tokens too, so it also counts the caches."""
        return self._serve(self._first)

    def aborts(self) -> str:
        """Has clients leave one server before the other has their request, and leave decode while it answers."""
        pair = self._pair
        for left, other in ((pair.decode, pair.prefill), (pair.prefill, pair.decode)):
            room, prompt = new_room(), self._prompt(_LENGTHS[-1])
            call = pair.send(left, room, prompt, _TOKENS)
            self._until_open(left, 1)
            call.leave()
            if left is pair.decode or pair.prefill_waits:  # otherwise prefill may have finished, and then keeps the cache
                self._until_open(left, 0)
            pair.answered([pair.send(other, room, prompt, _TOKENS)], limits.SELFTEST_WAIT_SECONDS)[0].leave()
            self._until_free()
        room, prompt, arrived = new_room(), self._prompt(_SHORT), pair.decode.ended_rooms("complete")
        calls = [pair.send(server, room, prompt, model.LONGEST - _SHORT) for server in pair.servers]
        self._until_ended("complete", arrived, 1)
        for call in calls:
            call.leave()
        self._until_free()
        return "3 clients have left: decode before the transfer, prefill before it, and decode after it. No page stays held"

    def failures(self) -> str:
        """Makes several loads fail together, by sending prefill other prompts for their rooms."""
        pair = self._pair
        rooms, prompts = [new_room() for _ in _FAILING], [self._prompt(length) for length in _FAILING]
        failed, here = pair.decode.ended_rooms("failed"), []
        for room, prompt in zip(rooms, prompts, strict=True):  # one by one, so that the long prompt is the first in decode's queue
            here.append(pair.send(pair.decode, room, prompt, _TOKENS))
            self._until_open(pair.decode, len(here))
        # Unless the engine shows the pages of these loads, it would not show a page that stays held either.
        pair.wait(lambda: "" if pair.usage(pair.decode).cache else "decode reports an empty cache, although its loads hold pages")
        with pair.decode.suspended():  # so that it sees all failures in one step
            there = [pair.send(pair.prefill, room, self._prompt(_SHORT), _TOKENS) for room in rooms]
            self._until_ended("failed", failed, len(rooms))
        try:
            pair.answered(here, limits.SELFTEST_WAIT_SECONDS)
        except Failure as failure:
            raise Failure(f"decode does not go on after {len(here)} loads have failed: {failure}") from None
        for call in pair.answered(there, limits.SELFTEST_WAIT_SECONDS):
            call.leave()
        if pair.recomputes:
            self._compare(prompts, here)
        elif served := sum(call.response()[0] == HTTPStatus.OK for call in here):
            raise Failure(f"decode has answered {served} of {len(here)} requests without their cache, want an error for each")
        self._until_free()
        outcome = "has computed their prompts, with the right tokens" if pair.recomputes else "has answered each with an error"
        return f"{len(here)} loads have failed together, and decode {outcome}. No page stays held"

    def again(self) -> str:
        """Sends prompts that begin like the first ones, so that prefix caches have a part of them."""
        return self._serve([prompt[:-2] + self._prompt(9) for prompt in self._first])

    def _serve(self, prompts: Sequence[Sequence[int]]) -> str:
        pair = self._pair
        arrived, count = pair.decode.ended_rooms("complete"), len(prompts)
        calls = pair.answered(pair.route(prompts, _TOKENS))
        self._until_ended("complete", arrived, count)
        self._compare(prompts, calls)
        self._until_free()
        return f"{count} of {count} caches have arrived, and each answer is that of one engine alone. No page stays held"

    def _compare(self, prompts: Sequence[Sequence[int]], calls: Sequence[Call]) -> None:
        """Raises unless decode's answers to the prompts are those of one engine alone."""
        answers = [self._pair.tokens(call) for call in calls]
        if short := [answer for answer in answers if len(answer) != _TOKENS]:
            raise Failure(f"an answer: got {len(short[0])} tokens, want {_TOKENS}")
        texts = [[*prompt, *(token.id for token in answer)] for prompt, answer in zip(prompts, answers, strict=True)]
        found = map(difference, answers, self._pair.references(texts, _TOKENS))
        if wrong := [f"\n    prompt of {len(prompt)} tokens, {text}" for prompt, text in zip(prompts, found, strict=True) if text]:
            raise Failure(f"{len(wrong)} of {len(prompts)} answers differ from those of one engine alone:{''.join(wrong)}")

    def _until_open(self, server: Server, count: int) -> None:
        self._pair.wait(lambda: "" if (got := server.open_rooms()) == count else f"open rooms at {server.role}: got {got}, want {count}")

    def _until_ended(self, outcome: str, before: int, count: int) -> None:
        """Waits until count more of decode's rooms have an outcome than before."""

        def missing() -> str:
            got = self._pair.decode.ended_rooms(outcome) - before
            return "" if got >= count else f"{got} of {count} {'caches have arrived' if outcome == 'complete' else 'loads have failed'}"

        self._pair.wait(missing)

    def _until_free(self) -> None:
        """Waits until neither the engines nor their nodes hold anything for a request."""

        def held() -> str:
            for server in self._pair.servers:
                if not server.at_node("kvferry_engine_enrolled"):
                    return f"the node of {server.role} does not list its engine"
                numbers = self._pair.usage(server)._asdict()
                numbers |= {"open rooms": server.open_rooms(), "pages at its node": server.at_node("kvferry_engine_held_pages")}
                if used := ", ".join(f"{name}: {value:g}" for name, value in numbers.items() if value):
                    return f"{server.role} is still in use, although it has no client ({used})"
            return ""

        self._pair.wait(held)

    def _prompt(self, length: int) -> list[int]:
        return model.prompt(self._source, length)
