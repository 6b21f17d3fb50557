"""Tests servers on copies of SGLang in which the names of features are changed.

As a program it writes such a copy: python -m engines.sglang.features FOLDER all|refusing
"""

from __future__ import annotations

import json
import re
import sys
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ..lab import TESTS, wrong
from . import refusals
from .lab import Lab
from .traffic import check_arrived, check_free

if TYPE_CHECKING:
    from .simulated import Lab as GpuLab

# These modules define the backend's base classes, and the pools.
MOVED = {module: f"{module}_moved" for module in ("sglang.srt.disaggregation.base.conn", "sglang.srt.mem_cache.memory_pool")}
# The routes and fields that `plain` uses, and the classes by whose names the plug-in finds the answer to an update.
USED = "update_weights_from_disk begin_weight_update new_version input_ids meta_info finish_reason status_code"
USED += " UpdateWeightFromDiskReqInput BeginWeightUpdateReqInput BeginWeightUpdateReqOutput"


def plain(lab: Lab) -> str:
    """A Llama needs no name of a feature: its caches arrive. Each missing comfort is named in a warning, and no update goes unseen."""
    lab.stop()
    folder = lab.scratch()
    changed = json.loads(lab.program(__name__, str(folder), "all"))
    deployment = replace(lab.usual(), environment={"PYTHONPATH": f"{folder}:{lab.environment()['PYTHONPATH']}"})
    servers, asked = lab.pair(deployment), lab.prompts(seed=1, lengths=[5, 70, 300])
    warned = set(re.findall("KVFerry runs without ([^:]+):", servers.decode.process.log.read_text()))
    assert warned == set(changed["comforts"]), f"want warnings about {changed['comforts']}, got {warned}"

    for route, body in (("update_weights_from_disk", {"model_path": str(lab.tuned())}), ("begin_weight_update", {})):
        answer = servers.prefill.admin(route, **body)
        assert answer.status != HTTPStatus.OK and "KVFerry cannot serve updates of the weights" in str(answer.content), str(answer)
    answers = [servers.ask(prompt)[1] for prompt in asked]
    assert not (errors := wrong(lab.oracle(deployment.model), asked, answers)), "\n".join(errors)
    check_free(servers)
    for answer in answers:
        check_arrived(servers.decode, answer.content["meta_info"]["id"])

    for server in (servers.prefill, servers.decode):  # the answer to this update cannot say that it has failed
        answer = server.admin("update_weight_version", new_version="v2")
        assert answer.status == HTTPStatus.OK, str(answer)
    for answer in servers.ask(asked[0]):
        assert answer.tokens is None and "the weights differ" in str(answer.content), str(answer)
    lab.stop()

    output = refusals.refused(lab, [folder], "--kv-cache-dtype", "fp8_e4m3")
    assert "KVFerry cannot serve quantized caches with" in output, output
    lost = f"{len(changed['refusing'])} features and {len(warned)} comforts"
    return f"a Llama's caches arrive with {changed['names']} changed names of {lost}; updates are refused, or stop all transfers"


def refused(lab: GpuLab) -> str:
    """A server that uses a feature whose names are changed is refused with the feature's name. A field of Falcon-H1 stops no server."""
    all_features, falcon = lab.scratch(), lab.scratch()
    changed = json.loads(lab.program(__name__, str(all_features), "refusing"))
    summary = lab.on_device("engines.sglang.recipes.features", *changed["refusing"], path=[all_features])
    lab.program("engines.renamed", "sglang", "mamba_n_groups", str(falcon))
    return f"{summary}; {lab.on_device('engines.sglang.recipes.features', path=[falcon])}"


def _words_of_others(more: list[Path]) -> set[str]:
    """Returns the words that a copy must keep, because other packages, files or the tests have them too."""
    import torch
    import transformers

    from kvferry.plugin.source import Source
    from serve.sglang import STAND_IN

    models = Path(transformers.__file__).parent
    files = [*more, *STAND_IN.rglob("*.py"), *(TESTS / "engines" / "device" / "site").rglob("*.py")]
    files += [*models.glob("configuration_utils.py"), *models.glob("models/llama/*.py"), *models.glob("generation/config*.py")]
    modules = (file.stem for file in Source.installed("sglang").folder.rglob("*"))
    written = (word for file in files for word in re.findall(r"\w+", file.read_text()))
    return {*USED.split(), *modules, *written, *dir(transformers), *dir(torch.distributed), *dir(torch.cuda)}


def main(folder: Path, every: bool) -> None:
    """Writes a copy, and prints the number of changed names and the features that they cost. every: also the comforts."""
    from kvferry.plugin.source import Source
    from kvferry.sglang.features import CONTRACT, verdict

    from ..renamed import copy_renaming

    def words(features: Any) -> set[str]:
        return {word for feature in features for one in verdict().held[feature] for word in (*one.path.split("."), one.takes, one.uses)}

    # An older engine has no name of a feature that came later.
    chosen = [feature for feature in CONTRACT.features if verdict().held[feature] and (every or not feature.otherwise)]
    kept = words(set(verdict().held) - set(chosen))
    # The program of `refused` builds SGLang's objects itself.
    here = Path(__file__).parent
    kept |= _words_of_others([] if every else [*here.glob("recipes/*.py"), here / "calls.py", here / "engine.py"])
    # A single word, such as `name`, means many things.
    changed = {word for word in words(chosen) - kept if re.search("[a-z]_[a-z]|[a-z][A-Z]|[A-Z]_[A-Z]", word)}
    copy_renaming("sglang", changed, folder, MOVED if every else None)
    missing = CONTRACT.check(verdict().version, Source(folder / "sglang")).missing
    assert set(missing) == set(chosen), f"lost or kept by mistake: {[one.name for one in set(missing) ^ set(chosen)]}; {sorted(changed)}"
    refusing, comforts = ([one.name for one in missing if bool(one.otherwise) == is_comfort] for is_comfort in (False, True))
    print(json.dumps({"names": len(changed), "refusing": refusing, "comforts": comforts}))


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2] == "all")
