"""Drives the connector from vLLM's scheduler in many request scenarios, with two engines without a model and two real nodes.

It runs as a separate program for each vLLM version. The engines check every cached row of a prompt before they continue it.
"""

from __future__ import annotations

import itertools
import logging
import multiprocessing
import os
import secrets
import sys
import time
import traceback
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from unittest import mock

import psutil
import vllm

from kvferry import Engine, limits
from kvferry.vllm import loading
from kvferry.vllm.calls import Drop, Fill
from kvferry.vllm.params import ROUNDS

from ..turns import in_turn
from . import beside, crowds, deferred, leases, lost_steps, spared, withheld
from .bare import CHUNK, LONGEST, EngineArgs, KVTransferConfig, start_alone  # vLLM's, imported after the platform is set
from .both import FROM_PREFILL, TO_PREFILL, Both
from .caches import BLOCK, BLOCKS, FULL, HALF, PAGE, SEVERAL, STATE, STATE_AND_WINDOWS, WINDOW, Places
from .chance import Chance
from .params import WRONG
from .sentinel import SAVES_REPORTS

# Hooks that run only once. The summary names the slowest of the others.
ONCE = ("register_kv_caches", "on_kv_cache_ready", "shutdown")
# A node lives as long as its engine's process, and each pair's threads compete for the GIL. All scenarios together start a hundred
# nodes, beside which a request can starve. So from this many on, the next scenario gets a new process.
NODES = 10
# How long a node stays suspended.
SUSPENDED_S = 2
# These evict requests that never reach decode, or that block others. Otherwise the random test would take minutes.
IMPATIENT = {"VLLM_LEASE_SECONDS": 3, "VLLM_SHORT_LEASE_SECONDS": 3, "VLLM_DEADLOCK_SECONDS": 0.3, "VLLM_GRANT_SECONDS": 0.1}
# Prompts of this length fill the cache, and twice as many must wait.
LONG, FILLING = LONGEST - 20, BLOCKS * BLOCK // LONGEST - 1


class Cases(Both):
    """The cases. Each has requests and prompts of its own."""

    def moves(self) -> None:
        """Decode computes one token of a prompt that prefill computed in chunks."""
        self.go(self.prompt(150))

    def short(self) -> None:
        """Prompts that end near a block boundary are transferred."""
        for length in (1, 2, BLOCK - 1, BLOCK, BLOCK + 1, 2 * BLOCK):
            self.go(self.prompt(length))

    def both_at_once(self) -> None:
        """Decode waits for a prompt while prefill computes it."""
        prompt, transfer = self.prompt(300), {"transfer_id": secrets.token_hex()}
        name = self.ask(self.decode, prompt, FROM_PREFILL | transfer)
        for _ in range(5):
            self.decode.step()
        self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL | transfer))
        self.until(self.decode, name)
        assert self.decode.computed[name] == 1

    def in_turn_with_an_id(self) -> None:
        """A router chooses the transfer ID, and still waits for prefill's answer."""
        prompt, transfer = self.prompt(100), {"transfer_id": secrets.token_hex()}
        self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL | transfer))
        self.take((prompt, FROM_PREFILL | transfer))

    def poisoned(self) -> None:
        """Free blocks are overwritten after each step. Prompts of every length move, also if their last step is preempted."""
        for places, longest in ((FULL, CHUNK + BLOCK), (STATE_AND_WINDOWS, 2 * (WINDOW + BLOCK)), (SEVERAL, 2 * (WINDOW + BLOCK))):
            both = Both(self._model, places, ahead=1)
            both.prefill.poisons = both.decode.poisons = True
            for length in range(2, longest + 2):
                prompts = both.prompt(length), both.prompt(length)
                names = [both.ask(both.prefill, prompts[0], TO_PREFILL)]
                while both.prefill.computed.get(names[0], 0) < length - (places is not FULL):
                    both.prefill.step()
                both.prefill.preempt()  # before the scheduler has that step's token
                names.append(both.ask(both.prefill, prompts[1], TO_PREFILL))
                params = [both.until(both.prefill, name) for name in names]
                both.prefill.step()
                both.take(*zip(prompts, params, strict=True))
            both.check_free()

    def prefill_preempted(self) -> None:
        """Prefill loses a request's blocks in the middle of the prompt, and begins again."""
        prompt = self.prompt(300)
        name = self.ask(self.prefill, prompt, TO_PREFILL)
        for _ in range(2):
            self.prefill.step()
        self.prefill.preempt()
        self.take((prompt, self.until(self.prefill, name)))
        assert self.prefill.computed[name] > len(prompt), "nothing was computed again"

    def decode_preempted(self) -> None:
        """Decode loses the blocks of a request that it has loaded."""
        prompt = self.prompt(100)
        params = self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL))
        name = self.ask(self.decode, prompt, params, tokens=8)
        while not self.decode.computed.get(name):
            self.step()
        self.decode.preempt()
        self.until(self.decode, name)

    def prefix(self) -> None:
        """Decode has the beginning of a prompt, or all of it."""
        beginning = self.prompt(3 * BLOCK)
        self.go(beginning)
        self.go([*beginning, *self.prompt(50)])
        self.go(beginning)

    def windows(self) -> None:
        """Half of the layers have a sliding window, which may start anywhere in a block."""
        self._kept(HALF)

    def several_groups(self) -> None:
        """Layers with the same window are in different cache groups."""
        self._kept(SEVERAL)

    def state(self) -> None:
        """Some layers have state instead of per-token rows. Decode needs the state from before the last token."""
        self._kept(STATE)
        self._kept(STATE_AND_WINDOWS)
        state = Cases(self._model, STATE)
        for case in (
            state.moves, state.both_at_once, state.prefill_preempted, state.decode_preempted, state.two_prompts, state.leaves_in_queue,
            state.leaves_while_loading, state.full_cache, state.full_caches, state.node_killed,
        ):  # fmt: skip
            print("-", case.__name__, file=sys.stderr, flush=True)
            case()
            state.check_free()

    def _kept(self, places: Places) -> None:
        """Transfers prompts whose ends and windows fall at various offsets in a block."""
        both = Both(self._model, places)
        for length in (1, WINDOW - 1, WINDOW, WINDOW + 1, *range(5 * BLOCK - 2, 5 * BLOCK + 3)):
            both.go(both.prompt(length))
        beginning = both.prompt(7 * BLOCK)
        both.go(beginning)
        both.go([*beginning, *both.prompt(BLOCK - 1)])
        # Decode reuses a prefix of what it has loaded. The prefix's window starts before the window of the whole prompt.
        loaded = both.prompt(7 * BLOCK + PAGE + 1)
        both.go(loaded)
        both.until(both.decode, both.ask(both.decode, [*loaded[: 7 * BLOCK], *both.prompt(2)], None))
        both.check_free()

    def planned_ahead(self) -> None:
        """vLLM schedules a step before it has the previous step's result, as it does on GPUs."""
        for places in (FULL, STATE):
            ahead = Cases(self._model, places, ahead=1)
            # State exists only for the end of a loaded prompt, so a second request cannot reuse it.
            more = (ahead.two_answers,) if places is FULL else ()
            for case in (
                ahead.moves, ahead.short, ahead.both_at_once, ahead.prefill_preempted, ahead.prefix, ahead.two_prompts,
                ahead.leaves_in_queue, ahead.leaves_while_loading, ahead.full_caches, *more,
            ):  # fmt: skip
                print("-", case.__name__, file=sys.stderr, flush=True)
                case()
                ahead.check_free()

    def withheld_tokens(self) -> None:
        """No token comes from a cache of earlier weights, or from placeholders that decode has computed as text."""
        withheld.check(self._model)

    def spared_loads(self) -> None:
        """Under the policy fail, decode computes a prompt whose cache a pause or an update has cost, and no other."""
        spared.check(self._model)

    def beside_a_store(self) -> None:
        """Beside a store like LMCache, a failed load stores no wrong cache, and a client that leaves frees its blocks once."""
        beside.check(self._model)

    def at_random(self) -> None:
        """Requests of every kind arrive, abort and are preempted in random order."""
        with mock.patch.multiple(limits, **IMPATIENT):
            for places, ahead in ((FULL, 0), (FULL, 1), (HALF, 1), (SEVERAL, 1), (STATE, 1), (STATE_AND_WINDOWS, 1)):
                both, seed = Both(self._model, places, ahead), secrets.randbelow(10**6)
                try:
                    Chance(both, seed).play(100)
                    both.check_free()
                except Exception as error:
                    raise AssertionError(f"with {places} and the seed {seed}: {error}") from error

    def two_answers(self) -> None:
        """A client wants two answers to one prompt: the second request takes what the first has loaded."""
        for length in (100, 10):
            prompt = self.prompt(length)
            params = self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL))
            names = [self.ask(self.decode, prompt, params) for _ in range(2)]
            for name in names:
                self.until(self.decode, name)
            computed = [self.decode.computed[name] for name in names]
            assert computed == [1, length % BLOCK or BLOCK], f"decode computed {computed} of {length} tokens"

    def samples(self) -> None:
        """Samples copy a load that the prefix cache would not give them, before the first one has changed its state."""
        for places, ahead in ((FULL, 0), (HALF, 1), (STATE, 0), (STATE, 1), (STATE_AND_WINDOWS, 1)):
            both = Both(self._model, places, ahead, caching=places is not FULL)
            for length in (2, BLOCK, BLOCK + 1, 3 * BLOCK + 1, 150):
                prompt = both.prompt(length)
                params = both.until(both.prefill, both.ask(both.prefill, prompt, TO_PREFILL))
                with mock.patch.object(limits, "VLLM_SAMPLES_SECONDS", 60):
                    names = both.ask_samples(prompt, params, 2, tokens=3)
                both.decode.ask(last := f"2{names[0][1:]}", prompt, params, 3)
                for name in (*names, last):
                    both.until(both.decode, name)
                    assert both.decode.computed[name] == 3, f"with {places}, {name} has computed {both.decode.computed[name]} tokens"
            both.check_free()

    def conversations(self) -> None:
        """With state, a later turn loads only its new rows."""
        kept = 5 * BLOCK
        for places in (STATE, STATE_AND_WINDOWS):
            both = Both(self._model, places, ahead=1)
            both.go(history := both.prompt(5 * BLOCK + 9))
            with mock.patch.object(Engine, "receive", autospec=True, side_effect=Engine.receive) as receive:
                both.go([*history, *both.prompt(40)])
            assert (got := receive.call_args.kwargs["prefix"]) == kept, f"with {places}: got a prefix of {got} tokens, want {kept}"
            gone = FROM_PREFILL | {"remote_engine_id": "gone", "remote_request_id": "r"}  # without a load, that prefix has no state
            both.until(both.decode, both.ask(both.decode, [*history, *both.prompt(70)], gone))
            both.check_free()

    def evicted_windows(self) -> None:
        """With state, a later turn loads the window again if decode has lost a block of it, and keeps the rows before it."""
        both = Both(self._model, STATE_AND_WINDOWS, ahead=1)
        for lost, added in itertools.product((0, 1), (5, 40, WINDOW, 4 * BLOCK)):
            with mock.patch.object(Engine, "receive", autospec=True, side_effect=Engine.receive) as receive:
                both.go(history := both.prompt(5 * BLOCK + 9))
                *_, window = receive.call_args.kwargs["pages"]
                both.decode.scheduler.kv_cache_manager.evict_blocks({window.numbers[lost]})
                both.go([*history, *both.prompt(added)])
            kept = min(len(history), len(history) + added - WINDOW) // BLOCK * BLOCK
            assert (got := receive.call_args.kwargs["prefix"]) == kept, f"{added} tokens later: got a prefix of {got} tokens, want {kept}"
        both.check_free()

    def rounds(self) -> None:
        """A response goes on after each tool on the server, although decode fails the requests whose loads fail."""
        both = Both(self._model, policy="fail")
        prompt = both.prompt(3 * BLOCK)
        params = both.until(both.prefill, both.ask(both.prefill, prompt, TO_PREFILL))
        for number, computed in enumerate((1, BLOCK, BLOCK)):
            both.decode.ask(name := f"resp_a_{number}-0123abcd", prompt, params | {ROUNDS: True})
            both.until(both.decode, name)
            assert (got := both.decode.computed.get(name)) == computed, f"round {number}: got {got} computed tokens, want {computed}"
            prompt += both.prompt(BLOCK)
        both.check_free()

    def two_prompts(self) -> None:
        """A router gives two prompts of one request the same parameters. Decode itself computes the prompt that does not match."""
        prompts = [self.prompt(100) for _ in range(2)]
        for first in prompts:
            params = self.until(self.prefill, self.ask(self.prefill, prompts[0], TO_PREFILL))
            others = [prompt for prompt in prompts if prompt is not first]
            for name in [self.ask(self.decode, prompt, params) for prompt in (first, *others)]:
                self.until(self.decode, name)
            self.decode.preempt()  # resets the prefix cache

    def node_suspended(self) -> None:
        """No hook waits for a suspended node."""
        for engine in (self.prefill, self.decode):
            prompt, transfer = self.prompt(300), {"transfer_id": secrets.token_hex()}
            node = self.node(engine)
            node.suspend()
            try:
                names = self.ask(self.prefill, prompt, TO_PREFILL | transfer), self.ask(self.decode, prompt, FROM_PREFILL | transfer)
                until = time.monotonic() + SUSPENDED_S
                while time.monotonic() < until:
                    self.step()
            finally:
                node.resume()
            self.until(self.prefill, names[0])
            self.until(self.decode, names[1])

    def node_killed(self) -> None:
        """If a node dies mid-transfer, decode computes the prompt itself, and later transfers succeed."""
        for engine in (self.prefill, self.decode):
            prompt, transfer = self.prompt(300), {"transfer_id": secrets.token_hex()}
            names = self.ask(self.prefill, prompt, TO_PREFILL | transfer), self.ask(self.decode, prompt, FROM_PREFILL | transfer)
            for _ in range(3):
                self.step()
            self.node(engine).kill()
            self.until(self.prefill, names[0])
            self.until(self.decode, names[1])
            self.until_moving()

    def leaves_in_queue(self) -> None:
        """A client disconnects before decode has scheduled the request."""
        prompt = self.prompt(100)
        params = self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL))
        name = self.ask(self.decode, prompt, params)
        self.decode.leave(name)
        self.until(self.decode, self.ask(self.decode, self.prompt(10), None))

    def leaves_while_loading(self) -> None:
        """A client disconnects while decode waits for the cache. The blocks are released once nothing can write to them."""
        prompt, transfer = self.prompt(200), {"transfer_id": secrets.token_hex()}
        name = self.ask(self.decode, prompt, FROM_PREFILL | transfer)
        self.decode.step()
        self.decode.leave(name)
        there = self.ask(self.prefill, prompt, TO_PREFILL | transfer)
        self.until(self.prefill, there)

    def wrong_params(self) -> None:
        """A request with invalid parameters is computed locally."""
        for engine in (self.prefill, self.decode):
            names = [self.ask(engine, self.prompt(40), params) for params in WRONG]
            for name, params in zip(names, WRONG, strict=True):
                try:
                    self.until(engine, name)
                except AssertionError as error:
                    raise AssertionError(f"with {str(params)[:100]}: {error}") from error

    def full_cache(self) -> None:
        """Requests wait while prefill keeps all its blocks for decode, and are computed when decode has taken earlier ones."""
        prompts = [self.prompt(LONG) for _ in range(2 * FILLING)]
        names = [self.ask(self.prefill, prompt, TO_PREFILL) for prompt in prompts]
        for _ in range(len(prompts) * LONGEST // CHUNK + 20):
            self.prefill.step()
        there = [name for name in names if name in self.prefill.answers]
        assert 0 < len(there) <= FILLING, f"{len(there)} of {len(names)} requests were computed, though the cache holds {FILLING}"
        for name, prompt in zip(names, prompts, strict=True):
            self.take((prompt, self.until(self.prefill, name)))

    def failed_loads(self) -> None:
        """Several loads fail together. The first request needs the blocks that the others still hold to compute its prompt."""
        both = Both(self._model, SEVERAL, ahead=1)
        gone = FROM_PREFILL | {"remote_engine_id": "gone"}
        asked = [(both.prompt(length), gone | {"remote_request_id": str(length)}) for length in (LONGEST - CHUNK - 1, 2, 200, BLOCK)]
        for name in [both.ask(both.decode, *each) for each in asked]:
            both.until(both.decode, name)
        both.check_free()

    def failed_loads_by_priority(self) -> None:
        """Loads fill the cache and fail while a more urgent request waits for blocks. Some have a prefix at decode."""
        both = Both(self._model, ahead=1, order="priority")
        for shared in (0, 2 * BLOCK):
            both.go(prefix := both.prompt(2 * BLOCK + 1))
            asked = [([*prefix[:shared], *both.prompt(LONG - shared)], {"transfer_id": secrets.token_hex()}) for _ in range(2 * FILLING)]
            names = []
            for at, (prompt, transfer) in enumerate(asked):
                names.append(both.ask(both.decode, prompt, FROM_PREFILL | transfer, priority=-at))
                both.step()
            loads = [at for at, name in enumerate(names) if both.decode.scheduler.connector._scheduler.is_loading(name)]
            assert 0 < len(loads) < len(names), f"{len(loads)} of {len(names)} requests load, want some to wait for blocks"
            for at in loads:
                both.decode.worker._worker.receiver.drop(Drop(names[at], "the load fails"))
            time.sleep(0.2)  # so that they fail in one step
            for at in set(range(len(asked))) - set(loads):
                both.ask(both.prefill, asked[at][0], TO_PREFILL | asked[at][1])
            for name in names:
                both.until(both.decode, name)
            both.check_free()

    def kept_caches(self) -> None:
        """Prefill keeps the caches of a decode server that is behind, and gives up those that nobody will fetch."""
        leases.check(self._model)

    def crowded(self) -> None:
        """The work of a step grows no faster than its queue."""
        crowds.check(self._model)

    def held_back(self) -> None:
        """A request that waits for prefill's allowance or for a load costs no lookup of its prefix, and has all of it later."""
        deferred.check(self._model)

    def fault_tolerance(self) -> None:
        """With --enable-fault-tolerance caches move, but no block goes ahead."""
        with mock.patch.object(logging.getLogger("kvferry"), "warning") as warning:
            cases = Cases(self._model, ahead=1, tolerates_faults=True)
        is_safe = SAVES_REPORTS and cases.decode.scheduler.vllm_config.parallel_config.distributed_executor_backend == "mp"
        warned = [call for call in warning.call_args_list if "--distributed-executor-backend mp" in str(call)]
        assert len(warned) == (0 if is_safe else 2), f"got the warnings {warned}"
        assert all(("0.34 or newer" in str(call)) != SAVES_REPORTS for call in warned), warned
        with mock.patch("kvferry.vllm.scheduler.prefill.Fill", side_effect=Fill) as fill:
            cases.both_at_once()
        assert not fill.called, "blocks have gone ahead"
        cases.check_free()

    def lost_steps(self) -> None:
        """With that flag, every request ends and no row is wrong, whichever call a failed step takes with it."""
        lost_steps.check(self._model)

    def full_caches(self) -> None:
        """Both sides get more requests than their caches hold, in opposite orders. They neither deadlock nor lose a cache."""
        asked = [(self.prompt(LONG), {"transfer_id": secrets.token_hex()}) for _ in range(2 * FILLING + 1)]
        there = [self.ask(self.prefill, prompt, TO_PREFILL | transfer) for prompt, transfer in asked]
        here = [self.ask(self.decode, prompt, FROM_PREFILL | transfer) for prompt, transfer in reversed(asked)]
        for engine, names in ((self.prefill, there), (self.decode, here)):
            for name in names:
                self.until(engine, name)
        assert (computed := [self.decode.computed[name] for name in here]) == [1] * len(here), f"decode computed {computed} tokens"

    def named(self) -> None:
        """While vLLM builds the configuration of a server, the server gets the name of its host."""
        transfer = KVTransferConfig(kv_connector="KVFerryConnector", kv_connector_module_path="kvferry.vllm", kv_role="kv_producer")
        model = self.prefill.scheduler.vllm_config.model_config.model
        as_main_process = mock.patch.object(multiprocessing, "parent_process", return_value=None)
        with as_main_process, mock.patch.object(sys, "argv", ["vllm", "serve", model, "--port", "8100"]):
            config = EngineArgs(model=model, enforce_eager=True, max_model_len=LONGEST, kv_transfer_config=transfer).create_engine_config()
        assert "_8100_" in config.kv_transfer_config.engine_id, config.kv_transfer_config.engine_id

    def on_ray(self) -> None:
        """Data parallelism on Ray warns once of our variables that vLLM does not copy, and copies none itself."""
        transfer = KVTransferConfig(kv_connector="KVFerryConnector", kv_connector_module_path="kvferry.vllm", kv_role="kv_producer")
        model = self.prefill.scheduler.vllm_config.model_config.model
        others = {name: value for name, value in os.environ.items() if not name.startswith("KVFERRY_")}
        own = {"KVFERRY_NAME": "head", "KVFERRY_VERIFY": "all"}
        for backend, variables, want in [
            ("ray", own, ["KVFERRY_NAME, KVFERRY_VERIFY"]),
            ("ray", own | {"VLLM_RAY_EXTRA_ENV_VARS_TO_COPY": "KVFERRY_VERIFY"}, ["KVFERRY_NAME"]),
            ("ray", own | {"VLLM_RAY_EXTRA_ENV_VAR_PREFIXES_TO_COPY": "KVFERRY_"}, []),
            ("ray", {}, []),
            ("mp", own, []),
        ]:
            flags = {"data_parallel_backend": backend, "distributed_executor_backend": "uni"}  # with its own, vLLM would look for Ray
            loading._warn_of_lost_variables.cache_clear()
            with mock.patch.dict(os.environ, others | variables, clear=True), mock.patch.object(loading.log, "warning") as warning:
                for _ in range(2):
                    EngineArgs(model=model, enforce_eager=True, kv_transfer_config=transfer, **flags).create_engine_config()
                copied = {name: value for name, value in os.environ.items() if name.startswith("VLLM_RAY_")}
            got = [call.args[1] for call in warning.call_args_list if "--data-parallel-backend ray" in call.args[0]]
            assert got == want and copied.items() <= variables.items(), f"{backend} with {variables}: got {got} and {copied}"


EVERY: list[Callable[[Cases], None]] = [
    Cases.moves, Cases.short, Cases.both_at_once, Cases.in_turn_with_an_id, Cases.prefill_preempted, Cases.decode_preempted,
    Cases.prefix, Cases.poisoned, Cases.samples, Cases.conversations, Cases.evicted_windows, Cases.rounds,
    Cases.windows, Cases.several_groups, Cases.state, Cases.planned_ahead, Cases.at_random, Cases.two_answers, Cases.two_prompts,
    Cases.leaves_in_queue, Cases.leaves_while_loading, Cases.wrong_params, Cases.full_cache, Cases.full_caches,
    Cases.failed_loads, Cases.failed_loads_by_priority, Cases.kept_caches, Cases.fault_tolerance, Cases.node_suspended,
    Cases.node_killed, Cases.moves, Cases.withheld_tokens, Cases.crowded, Cases.held_back, Cases.named, Cases.beside_a_store,
    Cases.lost_steps, Cases.spared_loads, Cases.on_ray,
]  # fmt: skip


def run(model: Path, left: list[Callable[[Cases], None]]) -> tuple[list[Callable[[Cases], None]], list[str], tuple[float, str]]:
    """Runs scenarios until this process has too many nodes. Returns the other scenarios, the failures and the slowest hook."""
    start_alone()
    cases, failed = Cases(model), []
    while left and len(psutil.Process().children()) < NODES:
        case, *left = left
        print(case.__name__, time.strftime("%T"), file=sys.stderr, flush=True)
        try:
            case(cases)
            cases.check_free()
        except Exception as error:  # Keep running the other cases.
            traceback.print_exc()
            failed.append(f"{case.__name__}: {error}")
    hooks = [(most, name) for engine in (cases.prefill, cases.decode) for name, most in engine.took.items() if name not in ONCE]
    return left, failed, max(hooks, default=(0.0, "no hook"))


def main(model: str, names: Sequence[str]) -> None:
    left = asked = [getattr(Cases, name) for name in names] or in_turn(EVERY)
    failed, hooks = [], []
    while left:
        with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as process:
            left, failures, hook = process.submit(run, Path(model), left).result()
        failed += failures
        hooks.append(hook)
    if failed:
        sys.exit("\n".join(failed))
    took, slowest = max(hooks)
    print(f"{vllm.__version__}: {len(asked)} request scenarios; the slowest hook is {slowest}, {1000 * took:.2f} ms")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
