"""vLLM servers that are other models of one cache are refused, and the nearest good pairs are served."""

from __future__ import annotations

import json
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path

from .. import routed_models, variants
from . import routers
from .behind import WITH_IMAGES
from .lab import Lab
from .servers import KVFERRY, Role
from .tiny_pairs import check_failed, check_moved, fresh
from .updates import WITH_ADAPTERS


def overrides(lab: Lab) -> str:
    """An override is refused. Other shards, a configuration that was saved again, and harmless overrides pair."""
    model, prefill = lab.tiny("llama"), lab.tiny_role("llama")
    refusal = _refused(lab, prefill, _decode(lab, None, *_override(variants.UNLIKE)), "rms_norm_eps of the model's configuration")
    good = _decode(lab, variants.saved_again(model.folder, lab.scratch()), "--max-model-len", "192", *_override(variants.HARMLESS))
    check_moved(model, lab.pair(prefill, good), asked := fresh())
    return f"{refusal}; {len(asked)} caches of the same model arrive"


def others(lab: Lab) -> str:
    """An edited file, new rows, another implementation and unlike modules are refused. The variable on one side lets a pair through."""
    model, prefill = lab.tiny("llama"), lab.tiny_role("llama", options=WITH_ADAPTERS)
    flags = *WITH_ADAPTERS, "--lora-target-modules", "down_proj", "--model-impl", "transformers"
    unlike = _decode(lab, variants.copy(model.folder, lab.scratch(), variants.UNLIKE, rows=[7, 8]), *flags)
    refusal = _refused(lab, prefill, unlike, "rms_norm_eps", "the second sample of the weights", "--model-impl", "--lora-target-modules")
    ignored = _decode(lab, None, *_override({"ignored": 1}))
    check_moved(model, lab.pair(prefill, replace(ignored, environment={**ignored.environment, "KVFERRY_UNLIKE_MODELS": "1"})), fresh())
    return refusal


def videos(lab: Lab) -> str:
    """Qwen2.5-VL with a rate of videos at prefill alone is refused, unless decode takes only text."""
    folder, limit = routed_models.qwen(lab.scratch()).folder, ("--limit-mm-per-prompt", '{"image": 0, "video": 1}')
    prefill = Role(folder, options=(*WITH_IMAGES, *limit, "--media-io-kwargs", '{"video": {"fps": 1}}'))
    decode = Role(folder, options=(*WITH_IMAGES, *limit), connector=KVFERRY | {"kv_load_failure_policy": "fail"}, core=1)
    refusal = _refused(lab, prefill, decode, "the rate of videos in --media-io-kwargs")
    servers = lab.pair(prefill, replace(decode, options=("--language-model-only",)))
    assert (answer := routers.nixl(servers, [30] * 40)).status == HTTPStatus.OK, f"a text-only decode: {answer}"
    return f"{refusal}; a text-only decode gets its cache"


def pruning(lab: Lab) -> str:
    """Qwen2.5-VL with --video-pruning-rate at prefill alone is refused, even by a text-only decode. A text-only prefill may have it."""
    folder, limit = routed_models.qwen(lab.scratch()).folder, ("--limit-mm-per-prompt", '{"image": 1, "video": 0}')
    pruned = "--video-pruning-rate", "0.5", "--worker-cls", "engines.vllm.pruning.Worker"
    decode = Role(folder, options=("--language-model-only",), connector=KVFERRY | {"kv_load_failure_policy": "fail"}, core=1)
    refusal = _refused(lab, Role(folder, options=(*WITH_IMAGES, *limit, *pruned)), decode, "--video-pruning-rate, which must be 0 on both")
    servers = lab.pair(Role(folder, options=("--language-model-only", *pruned)), decode)
    assert (answer := routers.nixl(servers, [30] * 40)).status == HTTPStatus.OK, f"a text-only prefill: {answer}"
    return f"{refusal}; a text-only prefill delivers its cache"


def _refused(lab: Lab, prefill: Role, decode: Role, *settings: str) -> str:
    servers = lab.pair(prefill, decode)
    answer = routers.nixl(servers, [30] * 40)
    for part in *settings, variants.REMEDY:
        check_failed(answer, servers.decode, 0, part)
    return f"refused: {', '.join(settings)}"


def _decode(lab: Lab, model: Path | None, *options: str) -> Role:
    role = lab.tiny_role("llama", options=options, core=1)
    return replace(role, model=model or role.model)


def _override(settings: object) -> tuple[str, str]:
    return "--hf-overrides", json.dumps(settings)
