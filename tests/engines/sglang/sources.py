"""SGLang servers whose checkpoint changes on the hub or in an object store."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import cast

from .. import links, sources
from ..sources import Bucket, Hub, files_of
from . import released, roles, unlike, updates
from .deployments import ask_all
from .lab import Lab
from .servers import Deployment, Pair, Role, launch, several

_NAME, _ADAPTER = "org/model", "org/adapter"


def hub(lab: Lab) -> str:
    """A commit during prefill's download changes neither its fingerprint nor its second sample. Reloads take the new commit."""
    old, new = lab.usual().model, lab.tuned()
    with Hub() as served:
        variables = lab.patched() | served.variables(lab.scratch()) | {"ENGINES_ADAPTERS": "1"}
        deployment = replace(_named(lab, _NAME, variables, *roles.ADAPTERS), decode_model=old)

        def move_branch() -> None:
            served.on_weights = lambda: None
            served.commit(_NAME, files_of(new))
            _download(variables)  # as another server on this cache would

        served.commit(_NAME, files_of(old))
        served.on_weights = move_branch
        servers = lab.pair(deployment)
        ask_all(lab, servers, old)
        _reload_adapter(lab, served, servers)
        updates.load(servers.decode, new)
        _check_differs(lab, servers, "the weights differ")
        updates.call(servers.prefill, "update_weights_from_disk", model_path=_NAME)
        ask_all(lab, servers, new)
    return "prefill pairs by the weights that it has loaded, before and after an update; so does an adapter that is loaded again"


def hub_readme(lab: Lab) -> str:
    """A commit that changes only README.md during prefill's download leaves a snapshot without weights. The pair serves."""
    model = lab.usual().model
    with Hub() as served:
        served.commit(_NAME, files_of(model) | {"README.md": b"old"})
        served.on_weights = lambda: served.commit(_NAME, files_of(model) | {"README.md": b"new"})
        return ask_all(lab, lab.pair(replace(_named(lab, _NAME, served.variables(lab.scratch())), decode_model=model)), model)


def hub_download_dir(lab: Lab) -> str:
    """A server that finds its weights outside --download-dir names that flag, and pairs with the last release's."""
    with Hub() as served:
        served.commit(_NAME, files_of(lab.usual().model))
        variables = served.variables(lab.scratch()) | lab.shared_key()
        _download(lab.environment() | variables)
        deployment = _named(lab, _NAME, variables, "--download-dir", str(lab.scratch()))
        with several([(_released(lab, deployment), "prefill"), (deployment, "decode")], lab.environment(), lab.scratch()) as (old, new):
            assert "remove --download-dir" in new.process.log.read_text(), "decode does not name the flag"
            return ask_all(lab, Pair(old, new, deployment), lab.usual().model)


def bucket(lab: Lab) -> str:
    """Equal checkpoints pair, and a replaced one is refused. A server that starts with a later version pairs after an update."""
    old, new = lab.usual().model, lab.tuned()
    with Bucket(old) as store:
        deployment = _streaming(lab, store)
        ask_all(lab, lab.pair(deployment), old)
        store.publish(new)
        refusal = unlike.refused(lab, _at_decode(deployment, "--random-seed", "1"), sources.SAMPLE)
        servers = lab.pair(_at_decode(deployment, "--weight-version", "2"))
        for server in servers.prefill, servers.decode:
            updates.call(server, "update_weights_from_disk", model_path=str(new), load_format="auto", weight_version="2")
        return f"{refusal}; after an update, {ask_all(lab, servers, new)}"


def bucket_replaced(lab: Lab) -> str:
    """A server exits if its checkpoint is replaced after it has loaded the weights. It serves after another start."""
    lab.stop()
    new = lab.tuned()
    with Bucket(lab.usual().model) as store:
        deployment = _streaming(lab, store)
        server = launch(deployment, "decode", lab.environment(), lab.scratch())
        links.check_exit_after(server.process, "Load weight end", lambda: store.publish(new), sources.OWN_URL)
        return f"the server exits with the remedy; after another start, {ask_all(lab, lab.pair(deployment), new)}"


def bucket_hangs(lab: Lab) -> str:
    """A server with two ranks whose sample hangs warns once, serves, and exits when it is stopped."""
    with Bucket(lab.usual().model) as store:
        store.hangs = True
        deployment = _streaming(lab, store)
        servers = lab.pair(replace(deployment, decode=replace(deployment.decode, tensor_parallel=2)))
        answers = ask_all(lab, servers, lab.usual().model)
        for server in servers.prefill, servers.decode:
            assert server.process.log.read_text().count(sources.ONLY_THE_URL) == 1, f"want one warning: {server.process.tail()}"
            server.retire()
        lab.stop()
    return f"each server warns once and exits; {answers}"


def bucket_beside_last_release(lab: Lab) -> str:
    """Servers that stream their weights pair with those of the last release, both ways."""
    with Bucket(lab.usual().model) as store:
        deployment = _streaming(lab, store, lab.shared_key())
        old = _released(lab, deployment)
        for prefill, decode in (old, deployment), (deployment, old):
            with several([(prefill, "prefill"), (decode, "decode")], lab.environment(), lab.scratch()) as (first, second):
                answers = ask_all(lab, Pair(first, second, deployment), lab.usual().model)
    return f"in both directions, {answers}"


def _reload_adapter(lab: Lab, served: Hub, servers: Pair) -> None:
    """An adapter on the hub gets a commit. Servers pair only while they have loaded the same one."""
    for seed in 1, 2:
        served.commit(_ADAPTER, files_of(roles.random_adapter(lab, seed)))
        for server in servers.prefill, servers.decode:
            if seed == 2 and server is servers.decode:
                _check_differs(lab, servers, "[prompt-differs]", lora_path="a")
            server.admin("unload_lora_adapter", lora_name="a")
            updates.call(server, "load_lora_adapter", lora_name="a", lora_path=_ADAPTER)
        answer = servers.send(servers.body(lab.prompts(seed, [40])[0]) | {"lora_path": "a"})[1]
        assert answer.tokens, f"equal adapters: {answer}"


def _check_differs(lab: Lab, servers: Pair, cause: str, **fields: str) -> None:
    for answer in servers.send(servers.body(lab.prompts(seed=9, lengths=[40])[0]) | fields):
        assert answer.tokens is None and cause in str(answer.content), f"want {cause!r}, got {answer}"


def _download(variables: Mapping[str, str]) -> None:
    program = f"import huggingface_hub; huggingface_hub.snapshot_download({_NAME!r})"
    subprocess.run([sys.executable, "-c", program], env=variables, check=True, capture_output=True)


def _named(lab: Lab, name: str, variables: Mapping[str, str], *options: str) -> Deployment:
    role: Role = replace(lab.usual().prefill, options=("--served-model-name", "m", *options))
    return Deployment(cast(Path, name), role, role, environment=variables)  # a Path would shorten the // of a URL


def _streaming(lab: Lab, store: Bucket, more: Mapping[str, str] | None = None) -> Deployment:
    variables = {**store.variables(lab.environment(), lab.scratch()), **(more or {})}
    return _named(lab, sources.URL, variables, "--load-format", "runai_streamer")


def _at_decode(deployment: Deployment, *options: str) -> Deployment:
    return replace(deployment, decode=replace(deployment.decode, options=(*deployment.decode.options, *options)))


def _released(lab: Lab, deployment: Deployment) -> Deployment:
    path = {**lab.environment(), **deployment.environment}["PYTHONPATH"]
    return replace(deployment, environment={**deployment.environment, "PYTHONPATH": released.path(lab, path)})
