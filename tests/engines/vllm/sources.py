"""vLLM servers whose checkpoint changes in an object store."""

from __future__ import annotations

from dataclasses import replace

from .. import links, sources, variants
from ..sources import Bucket
from . import routers
from .lab import Lab
from .servers import Role
from .tiny_pairs import check_failed, check_moved, fresh


def bucket(lab: Lab) -> str:
    """Equal checkpoints pair, and a replaced one is refused."""
    old, new = lab.tiny("llama"), lab.tiny("llama", 1)
    with Bucket(old.folder) as store:
        prefill = _streaming(lab, store, core=0, dev_mode="0")
        check_moved(old, lab.pair(prefill, _streaming(lab, store, core=1, dev_mode="0")), asked := fresh())
        store.publish(new.folder)
        servers = lab.pair(prefill, _streaming(lab, store, core=1, dev_mode="0"))
        answer = routers.nixl(servers, [30] * 40)
        for part in sources.SAMPLE, variants.REMEDY:
            check_failed(answer, servers.decode, 0, part)
    return f"{len(asked)} caches of one checkpoint arrive, and a replaced one is refused"


def bucket_replaced(lab: Lab) -> str:
    """A server exits if its checkpoint is replaced after it has loaded the weights. It serves after another start."""
    lab.stop()
    new = lab.tiny("llama", 1)
    with Bucket(lab.tiny("llama").folder) as store:
        prefill, decode = (_streaming(lab, store, core=core, dev_mode="0") for core in (0, 1))
        server = lab.launch("replaced", "decode", decode)
        links.check_exit_after(server.process, "Streamer: 100% Completed", lambda: store.publish(new.folder), sources.OWN_URL)
        check_moved(new, lab.pair(prefill, decode), asked := fresh())
    return f"the server exits with the remedy; after another start, {len(asked)} caches arrive"


def bucket_reloaded(lab: Lab) -> str:
    """A server that has reloaded the bucket's new checkpoint pairs with one that has started with it."""
    old, new = lab.tiny("llama"), lab.tiny("llama", 1)
    with Bucket(old.folder) as store:
        prefill = _streaming(lab, store, core=0, dev_mode="1")
        lab.servers("", prefill)
        store.publish(new.folder)
        servers = lab.pair(prefill, _streaming(lab, store, core=1, dev_mode="1"))
        servers.prefill.command("/collective_rpc", {"method": "reload_weights"})
        for server in servers.prefill, servers.decode:
            server.command("/update_weight_version", {"new_version": "2"})
            assert sources.ONLY_THE_URL in server.log(), f"{server.process.name} does not warn"
        check_moved(new, servers, asked := fresh())
    return f"both servers warn, and {len(asked)} caches arrive after a reload"


def _streaming(lab: Lab, store: Bucket, core: int, dev_mode: str) -> Role:
    """Each call gives another cache folder, and so a new server."""
    variables = store.variables(lab.environment(), lab.scratch()) | {"VLLM_SERVER_DEV_MODE": dev_mode}
    role = lab.tiny_role("llama", options=("--load-format", "runai_streamer"), environment=variables, core=core)
    return replace(role, model=sources.URL)
