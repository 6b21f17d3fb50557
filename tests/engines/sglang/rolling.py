"""A rolling update of SGLang servers, behind SGLang's router."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from http import HTTPStatus

from .. import rolling
from ..requests import post
from .lab import Lab
from .servers import STAGED, Server, start


def update(lab: Lab) -> str:
    """Servers with the last release's package and with this one work together, both ways."""
    lab.stop()
    return rolling.run(lab, _SGLang(lab))


class _SGLang:
    """Implements `rolling.Engine`. The servers use rings, as on a GPU."""

    route = "/generate"

    def __init__(self, lab: Lab) -> None:
        self._lab, self._deployment = lab, replace(lab.usual(), environment=STAGED)
        self.model = self._deployment.model

    def start(self, age: str, variables: Mapping[str, str], running: dict[str, Server]) -> None:
        start(self._deployment, variables, self._lab.scratch(), running)

    def router(self, old: Mapping[str, Server]) -> Sequence[str]:
        servers = ["--prefill", old["prefill"].url, str(old["prefill"].bootstrap_port), "--decode", old["decode"].url]
        return ["sglang_router.launch_router", "--pd-disaggregation", *servers]

    def announce(self, router: str, role: str, server: Server) -> None:
        bootstrap = {"bootstrap_port": server.bootstrap_port} if role == "prefill" else {}
        answer = post(f"{router}/workers", {"url": server.url, "worker_type": role, **bootstrap})
        assert answer.status == HTTPStatus.ACCEPTED, f"the router refuses the new {role} server: {answer}"

    def body(self, prompt: Sequence[int]) -> Mapping[str, object]:
        return {"input_ids": list(prompt), "sampling_params": self._deployment.sampling}
