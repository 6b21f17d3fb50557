"""Tests real servers on copies of vLLM in which the names of features are changed.

As a program it writes such a copy: python -m engines.vllm.simulated.features FOLDER refusing|comforts|NAME...
"""

from __future__ import annotations

import json
import re
import sys
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from ...lab import TESTS, request_ids
from ...servers import START_S
from ...tiny import COMMON
from .. import llava, multi, routers
from ..lab import OBSERVED
from ..servers import Role
from ..tiny_pairs import check, fresh, wait
from .answers import OFFLOADING
from .checksums import CHECKED
from .lab import Lab

# The module that defines the connector's base classes moves too.
MOVED = {"vllm.distributed.kv_transfer.kv_connector.v1.base": "vllm.distributed.kv_transfer.kv_connector.v1.interface"}
LENGTHS = (5, 33, 70)
NOT_ADMINISTERED = {"VLLM_SERVER_DEV_MODE": "0"}
# The tests write these into --kv-transfer-config, so no server would start if they changed.
FIELDS = ("kv_connector_module_path", "kv_connector_extra_config")
# The first needs several DP ranks behind a load balancer. A server with the second is refused earlier, for its media.
WITHOUT_SERVER = {"fault tolerance", "pruned videos with M-RoPE"}


def plain(lab: Lab) -> str:
    """A Llama needs no name of a feature: its caches arrive. Each missing comfort is named in a warning."""
    summaries = []
    for which in ("refusing", "comforts"):
        variables, changed = _copy(lab, which)
        connector = {key: value for key, value in OBSERVED.items() if key != "kv_load_failure_policy"}  # a comfort has that name
        role = lab.tiny_role("llama", environment=variables, connector=connector)
        servers, asked = lab.pair(role, role), fresh(*LENGTHS)
        check(lab.tiny("llama"), asked, [routers.nixl(servers, prompt) for prompt in asked])
        wait(lambda log=servers.decode.log: len(request_ids(log(), "decode")) == len(LENGTHS), "decode's node to log each cache")
        warned = set(re.findall("KVFerry runs without ([^:]+):", servers.decode.log()))
        assert warned == set(changed["comforts"]), f"want warnings about {changed['comforts']}, got {warned}"
        summaries.append(f"{changed['names']} changed names of {len(changed[which])} {which.replace('refusing', 'features')}")
    lab.stop()
    return f"a Llama's caches arrive with {', and with '.join(summaries)}"


def refused(lab: Lab) -> str:
    """A server that uses a feature whose names are changed exits with the feature's name."""
    lab.stop()
    variables, changed = _copy(lab, "refusing")
    lab.tiny("llama")  # so that no two threads make it
    llava.make(pictures := lab.scratch())

    def role(*options: str, kind: str = "llama", environment: Mapping[str, str] = variables, **fields: object) -> Role:
        return lab.tiny_role(kind, options=options, environment=dict(environment), **fields)

    speculation = json.dumps({"method": "ngram", "num_speculative_tokens": 2, "prompt_lookup_max": 2})
    some_layers = ("--kv-cache-dtype", "fp8", "--kv-cache-dtype-skip-layers", "0")
    factors = {"short_factor": [1.0] * (COMMON["head_dim"] // 2), "long_factor": [3.0] * (COMMON["head_dim"] // 2)}
    long_rope = {"rope_type": "longrope", "rope_theta": 10000.0, "original_max_position_embeddings": 256, **factors}
    roles = {
        "several ranks": role(tensor_parallel=2),
        "decode context parallelism": role("--decode-context-parallel-size", "2", kind="latents", tensor_parallel=2),
        "MLA": role(kind="latents"),
        "quantized caches": role("--kv-cache-dtype", "fp8"),
        "speculative decoding": role("--speculative-config", speculation),
        "models that take images, video or sound": replace(role(), model=pictures),
        "LoRA adapters": role("--enable-lora"),
        "updates of the weights": role(environment=variables | {"VLLM_SERVER_DEV_MODE": "1"}),
        "pauses, resets and sleep": role(environment=variables | {"VLLM_SERVER_DEV_MODE": "1"}),
        "MultiConnector": role(connector=multi.connector("prefill", OFFLOADING)),
        "vLLM's checksums": role(connector=CHECKED),
        "sliding windows and chunked attention": role(kind="windows"),
        "models with state": role(kind="state"),
        "LongRoPE": role("--hf-overrides", json.dumps({"rope_parameters": long_rope})),
        # These two servers would be refused earlier, for another feature, or use it only because another one is missing.
        "mixed precision and replayed windows": role(*some_layers, environment=_copy(lab, "get_loaded_kv_cache_group_ids")[0]),
        "caches that move as whole pages": role(environment=_copy(lab, "head_size_v", "max_tp_shards")[0]),
    }
    assert set(roles) | WITHOUT_SERVER == set(changed["refusing"]), f"want a server for each of {changed['refusing']}"
    with ThreadPoolExecutor(2) as threads:
        logs = list(threads.map(lambda one: _log_of_refused(lab, one), roles.values()))
    wrong = [f"{name}: {log[-1500:]}" for name, log in zip(roles, logs, strict=True) if f"KVFerry cannot serve {name} with" not in log]
    assert not wrong, "these servers were not refused with their feature's name:\n" + "\n".join(wrong)
    return f"each of {len(roles)} features refuses the server that uses it"


def _copy(lab: Lab, *which: str) -> tuple[dict[str, str], dict]:
    """Writes a changed vLLM. Returns the variables of a server that runs it, and what `main` prints."""
    folder = lab.scratch()
    changed = json.loads(lab.program(__name__, str(folder), *which, base=lab.host_environment()))
    return NOT_ADMINISTERED | {"PYTHONPATH": f"{folder}:{lab.environment()['PYTHONPATH']}"}, changed


def _log_of_refused(lab: Lab, role: Role) -> str:
    server = lab.launch("changed", "prefill", role)
    try:
        until = time.monotonic() + START_S
        while server.process.alive():
            if server.ready() or time.monotonic() > until:
                return f"it still runs: {server.process.tail()}"
            time.sleep(0.2)
    finally:
        server.process.stop()
    return server.log()


def _is_vllms_alone(word: str, others: str) -> bool:
    """Reports whether a name can be changed in all of vLLM's files, without breaking their use of other packages."""
    return bool(re.search("[a-z]_[a-z]|[a-z][A-Z]|[A-Z]_[A-Z]", word)) and not re.search(rf"\b{word}\b", others)


def main(folder: Path, which: list[str]) -> None:
    """Writes a copy, and prints the number of changed names and the features that they cost."""
    import safetensors.torch
    import torch
    import transformers

    from kvferry.plugin.source import Source
    from kvferry.vllm.features import CONTRACT, verdict

    from ...renamed import copy_renaming, old_name

    words = set(which)
    if which in (["refusing"], ["comforts"]):
        chosen = [feature for feature in CONTRACT.features if bool(feature.otherwise) == (which == ["comforts"])]
        kept = [one for feature, held in verdict().held.items() if feature not in chosen for one in held]
        models = Path(transformers.__file__).parent
        files = [*(TESTS / "engines" / "device" / "site").rglob("*.py"), Path(__file__).with_name("lab.py")]
        files += [TESTS / "engines" / "vllm" / "observed.py"]  # it runs inside the servers
        files += [TESTS / "engines" / "tiny.py", TESTS / "engines" / "vllm" / "routers.py"]  # the fields of models and of requests
        files += [*models.glob("configuration_utils.py"), *models.glob("models/llama/*.py"), *models.glob("generation/config*.py")]
        modules = {file.stem for file in Source.installed("vllm").folder.rglob("*")}
        others = " ".join([*(file.read_text() for file in files), *dir(torch.cuda), *dir(safetensors.torch), *map(str, kept), *modules])
        others = " ".join([others, *FIELDS])
        words = {word for feature in chosen for one in verdict().held[feature] if _is_vllms_alone(word := old_name(one), others)}
    copy_renaming("vllm", words, folder, MOVED)
    missing = CONTRACT.check(verdict().version, Source(folder / "vllm")).missing
    refusing, comforts = ([one.name for one in missing if bool(one.otherwise) == is_comfort] for is_comfort in (False, True))
    if which in (["refusing"], ["comforts"]):
        assert set(missing) == set(chosen), f"want the loss of {[one.name for one in chosen]}, got {refusing + comforts}: {sorted(words)}"
    print(json.dumps({"names": len(words), "refusing": refusing, "comforts": comforts}))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
