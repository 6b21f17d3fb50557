"""A rolling update of SGLang servers, behind SGLang's router."""

from __future__ import annotations

import contextlib
import functools
import itertools
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus

from .. import rolling, vision
from ..lab import wrong
from ..processes import Process
from ..report import Skip
from ..requests import post
from ..servers import start
from . import NEEDS, VERSIONS, media, released
from .forks import Forks
from .lab import Lab, on_cpu
from .servers import STAGED, Deployment, Pair, Server, Start, launch, several
from .traffic import check_arrived


def update(lab: Lab) -> str:
    """Servers with the last release's package and with this one work together, both ways."""
    lab.stop()
    old, new = released.software(lab), rolling.Software("the working tree", lab.site, lab.release)
    return rolling.between(lab, _SGLang(lab, {"old": old.engine.version, "new": lab.release.version}, Process), old, new)


def of_the_engine(lab: Lab) -> str:
    """The servers go from the tested release before the lab's to that one, with the same KVFerry."""
    lab.stop()
    earlier = dict(itertools.pairwise(VERSIONS)).get(lab.release.version)
    if earlier is None:
        raise Skip(f"no release before {lab.release.version} is tested")
    old, new = (rolling.with_engine(lab, NEEDS, "cpu", version) for version in (earlier, lab.release.version))
    with contextlib.closing(Forks()) as forks:
        return rolling.between(lab, _SGLang(lab, {"old": earlier, "new": lab.release.version}, forks), old, new)


def beside_last_release(lab: Lab) -> str:
    """The usual servers pair with those of the last release, both ways. Unlike `update`, it runs on each tested SGLang."""
    deployment, variables = replace(lab.usual(), environment=lab.shared_key()), lab.environment()
    path = released.path(lab, variables["PYTHONPATH"])
    new, asked = lab.pair(deployment), lab.prompts(seed=1, lengths=[5, 70, 300])
    with several([(deployment, role) for role in rolling.ROLES], variables | {"PYTHONPATH": path}, lab.scratch()) as old:
        assert all(f'"commit": "{rolling.RELEASE}' in server.process.log.read_text() for server in old), "a server has another package"
        for servers in Pair(old[0], new.decode, deployment), Pair(new.prefill, old[1], deployment):
            answers = [servers.ask(prompt)[1] for prompt in asked]
            errors = wrong(lab.oracle(deployment.model), asked, answers)
            assert not errors, "\n".join(errors)
            for answer in answers:
                check_arrived(servers.decode, answer.content["meta_info"]["id"])
    for server in new.prefill, new.decode:
        assert "KVFerry runs without" not in server.process.log.read_text(), f"{server.process.name} warns of a missing feature"
    return f"{len(asked)} caches arrive from {released.software(lab).name}, and as many there"


class _SGLang:
    """Implements `rolling.Engine`. The servers use rings and replicate their heads, as on a GPU."""

    route = "/generate"

    def __init__(self, lab: Lab, versions: Mapping[str, str], starter: Start) -> None:
        """versions: of SGLang, by age."""
        self._lab, self.model = lab, vision.make(lab.scratch() / "vision", rolling.KEY_VALUE_HEADS)
        self._versions, self._starter = versions, starter
        role = replace(on_cpu(versions["old"]), tensor_parallel=rolling.RANKS, options=media.ROLE.options)
        self._deployment = Deployment(self.model, role, role, environment=STAGED | {"ENGINES_REPLICATE_HEADS": "1"})

    def start(self, age: str, variables: Mapping[str, str], running: dict[str, Server]) -> None:
        common, logs = self._lab.patched(variables), self._lab.scratch()
        launches = {role: functools.partial(launch, self._deployment, role, common, logs, self._starter) for role in rolling.ROLES}
        start(launches, running)
        for server in running.values():
            server.check_version(self._versions[age])

    def router(self, old: Mapping[str, Server]) -> Sequence[str]:
        servers = ["--prefill", old["prefill"].url, str(old["prefill"].bootstrap_port), "--decode", old["decode"].url]
        return ["sglang_router.launch_router", "--pd-disaggregation", *servers]

    def announce(self, router: str, role: str, server: Server) -> None:
        bootstrap = {"bootstrap_port": server.bootstrap_port} if role == "prefill" else {}
        answer = post(f"{router}/workers", {"url": server.url, "worker_type": role, **bootstrap})
        assert answer.status == HTTPStatus.ACCEPTED, f"the router refuses the new {role} server: {answer}"

    def body(self, prompt: Sequence[int]) -> Mapping[str, object]:
        return {"input_ids": list(prompt), "sampling_params": self._deployment.sampling}

    def mixed(self, prefill: Server, decode: Server) -> int:
        """An image gets its cache. So does a request that reaches prefill late, whichever of the servers is old."""
        servers = Pair(prefill, decode, self._deployment)
        media.check(servers, self.model, seed=1)
        (prompt,) = self._lab.prompts(seed=1, lengths=[20])
        body = servers.body(prompt)
        with ThreadPoolExecutor(1) as thread:
            waiting = thread.submit(decode.generate, body)
            time.sleep(media.SLOW_S)
            prefill.generate(body)
        assert waiting.result().tokens == self._lab.oracle(self.model).answer(prompt), str(waiting.result())
        return 2
