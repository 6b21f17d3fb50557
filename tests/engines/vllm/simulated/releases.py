"""Tests servers of different releases of vLLM with each other."""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from serve import environment

from ... import rolling, tiny
from ...requests import get
from .. import GPU_BUILDS, forks, routers
from ..behind import WITH_IMAGES
from ..lab import OBSERVED
from ..rolling import BehindRouter
from ..servers import LONGEST, Pair, Role, Server
from ..tiny_pairs import check, check_failed, check_moved, fresh
from ..traffic import all_moved
from .lab import Lab

# The oldest first.
VERSIONS = tuple(reversed(GPU_BUILDS))
NEIGHBORS = tuple(itertools.pairwise(VERSIONS))
KINDS = "llama", "latents", "windows", "state"
# Within a page, over the window, and over three chunks.
LENGTHS = 5, 49, 150
# The starts take most of the time, and graphs and a large cache would add to it.
_SMALL = "--enforce-eager", "--kv-cache-memory-bytes", str(16 << 20)
# This cache has its scales among its rows, so it moves as whole pages.
_WHOLE_PAGES = "--kv-cache-dtype", "int8_per_token_head", "--attention-config", json.dumps({"backend": "TRITON_ATTN"})
_WORKER = "vllm.v1.worker.gpu_worker", "vllm.v1.worker.gpu.model_runner"

Parents = Mapping[str, forks.Fork]


def pairs(lab: Lab) -> str:
    """Each tested release and the next one continue each other's caches of every kind, or they refuse and say why."""
    lab.stop()
    cases = {kind: functools.partial(_served, kind=kind) for kind in KINDS}
    cases |= {"another implementation": _refused_for_implementation, "whole pages": _refused_for_whole_pages}
    failed = []
    with contextlib.ExitStack() as stack:
        parents = {version: stack.enter_context(_parent(lab, version)) for version in VERSIONS}
        for name, case in cases.items():
            print(f"  {name}", flush=True)
            try:
                case(lab, parents)
            except AssertionError as error:  # the other kinds may still work
                print(f"    {error}", flush=True)
                failed.append(name)
    assert not failed, f"these have failed: {', '.join(failed)}"
    listed = ", ".join(f"{old} and {new}" for old, new in NEIGHBORS)
    return f"{listed}, both ways: {', '.join(KINDS)} have right answers, and whole pages are refused"


def update(lab: Lab) -> str:
    """Under load behind vllm-router, servers of this release replace those of the tested release before it."""
    lab.stop()
    before = {new: old for old, new in NEIGHBORS}[lab.release.version]
    versions = {"old": before, "new": lab.release.version}
    with contextlib.ExitStack() as stack:
        parents = {age: stack.enter_context(_parent(lab, version, f"{__package__}.greedy")) for age, version in versions.items()}
        return rolling.between(lab, _TwoReleases(lab, parents, versions), _software(lab, before), _software(lab, lab.release.version))


def _parent(lab: Lab, version: str, *modules: str) -> contextlib.AbstractContextManager[forks.Fork]:
    return forks.parent(lab, _software(lab, version).variables(lab), [*_WORKER, *modules])


def _software(lab: Lab, version: str) -> rolling.Software:
    return rolling.Software(f"vLLM {version}", lab.site, environment.Release(version, tuple(environment.overlay(GPU_BUILDS[version]))))


def _one_of_each(lab: Lab, parents: Parents, roles: Mapping[str, Role]) -> contextlib.AbstractContextManager[dict[str, Server]]:
    """Runs a server for each release in roles. It has both roles, and so serves both neighbors in both directions."""
    common, starts = {"TMPDIR": str(lab.scratch()), "KVFERRY_RING_MIB": "16"}, {}
    for version, role in roles.items():
        variables, connector = {**role.environment, **common}, OBSERVED | {"kv_role": "kv_both"}
        both = replace(role, options=(*role.options, *_SMALL), environment=variables, connector=connector)
        starts[version] = functools.partial(parents[version], version, "decode", both)
    return forks.serving(starts)


def _served(lab: Lab, parents: Parents, kind: str) -> None:
    """New prompts get their caches and right answers. So does a later turn, whose router asks both servers at once."""
    model = lab.tiny(kind)
    with _one_of_each(lab, parents, dict.fromkeys(VERSIONS, lab.tiny_role(kind))) as running:
        for version, server in running.items():
            _check_version(server, version)
        for pair in _both_ways(running, NEIGHBORS):
            asked = fresh(*LENGTHS)
            check_moved(model, pair, asked)
            turn = [*asked[-1], *fresh(20)[0]]
            with all_moved(pair, [turn]):
                check(model, [turn], [routers.both(pair, turn)])
        for server in running.values():
            lab.verdicts.count(server.process.log)


def _refused_for_implementation(lab: Lab, parents: Parents) -> None:
    """transformers orders the rotated channels of MLA otherwise than vLLM. As a control, the answers are wrong without the refusal."""
    model, (old, new) = lab.tiny("latents"), NEIGHBORS[-1]

    def roles(**variables: str) -> dict[str, Role]:
        role = functools.partial(lab.tiny_role, "latents", environment=variables)
        return {old: role(), new: role(options=("--model-impl", "transformers"))}

    with _one_of_each(lab, parents, roles()) as running:
        for pair in _both_ways(running, [(old, new)]):
            _check_refused(pair, "--model-impl differs")
    with _one_of_each(lab, parents, roles(KVFERRY_UNLIKE_MODELS="1")) as running:
        for seed, pair in enumerate(_both_ways(running, [(old, new)])):
            asked = tiny.prompts(seed, [60])
            with all_moved(pair, asked):
                answer = routers.nixl(pair, asked[0])
            assert answer.tokens and not model.allows(asked[0], answer.tokens), f"want wrong tokens, got {answer}"
            check(model, asked, [pair.decode.complete(asked[0], cache_salt="alone")])


def _refused_for_whole_pages(lab: Lab, parents: Parents) -> None:
    role = lab.tiny_role("llama")
    with _one_of_each(lab, parents, dict.fromkeys(VERSIONS, replace(role, options=(*role.options, *_WHOLE_PAGES)))) as running:
        for pair in _both_ways(running, NEIGHBORS):
            _check_refused(pair, "layout of", pair.prefill.process.name, pair.decode.process.name)


def _both_ways(running: Mapping[str, Server], neighbors: Sequence[tuple[str, str]]) -> Iterator[Pair]:
    for two in neighbors:
        for prefill, decode in itertools.permutations(two):
            print(f"    from {prefill} to {decode}", flush=True)
            yield Pair(running[prefill], running[decode])


def _check_refused(pair: Pair, *cause: str) -> None:
    """A request fails, and a line of decode's log has these parts of the cause."""
    check_failed(routers.nixl(pair, fresh(5)[0]), pair.decode, 0, cause[0])
    lines = [line for line in pair.decode.log().splitlines() if cause[0] in line]
    assert any(all(part in line for part in cause) for line in lines), f"want a cause with {cause}, got {lines[-1]}"


def _check_version(server: Server, want: str) -> None:
    got = get(f"{server.url}/version").content["version"]
    assert got == want, f"the vLLM of {server.process.log}: got {got}, want {want}"


class _TwoReleases(BehindRouter):
    """Has servers on the simulated GPU, which differ in their vLLM."""

    def __init__(self, lab: Lab, parents: Parents, versions: Mapping[str, str]) -> None:
        """parents and versions: those of the "old" and the "new" servers."""
        super().__init__(lab)
        self._parents, self._versions = parents, versions

    def launch(self, age: str, side: str, variables: Mapping[str, str], port: int) -> Server:
        options = *WITH_IMAGES, *self._lab.attention, *_SMALL, f"--max-model-len={LONGEST}"
        return self._parents[age](f"{age} {side}", side, Role(self.model, options=options, environment=variables, connector=OBSERVED), port)

    def start(self, age: str, variables: Mapping[str, str], running: dict[str, Server]) -> None:
        super().start(age, variables, running)
        for server in running.values():
            _check_version(server, self._versions[age])
