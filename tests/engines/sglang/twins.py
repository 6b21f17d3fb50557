"""SGLang's engines that have one --port on one host."""

from __future__ import annotations

import re
from dataclasses import replace

from ..lab import TESTS
from .deployments import ask_all
from .lab import Lab


def default_port(lab: Lab) -> str:
    """Two `sglang.Engine` objects with the default port get names of their own, and move caches."""
    usual, path = lab.usual(), f"{lab.environment()['PYTHONPATH']}:{TESTS}"
    role = replace(usual.prefill, module="engines.sglang.embedded")
    servers = lab.pair(replace(usual, prefill=role, decode=role, environment={"PYTHONPATH": path}))
    summary = ask_all(lab, servers, usual.model)
    logs = "".join(server.process.log.read_text() for server in (servers.prefill, servers.decode))
    ports = sorted(re.findall(r"the KVFerry node \S+_127\.0\.0\.1_(\S+) of this server runs", logs))
    assert ports == ["30000", "30000_1"], f"the ends of the nodes' names: got {ports}, want 30000 and 30000_1"
    return f"{summary}; the names end in {' and '.join(ports)}"
