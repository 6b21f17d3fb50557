"""SGLang servers that are other models of one cache are refused, and the nearest good pairs are served."""

from __future__ import annotations

import json
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path

from .. import routed_models, variants, vision
from . import media
from .deployments import ask_all
from .lab import Lab
from .servers import Deployment


def overrides(lab: Lab) -> str:
    """An override is refused. Other shards, a configuration that was saved again, and harmless overrides pair."""
    usual = lab.usual()
    refusal = refused(lab, _at_decode(usual, None, *_override(variants.UNLIKE)), "rms_norm_eps of the model's configuration")
    good = _at_decode(usual, variants.saved_again(usual.model, lab.scratch()), "--context-length", "2048", *_override(variants.HARMLESS))
    return f"{refusal}; {ask_all(lab, lab.pair(good), usual.model)}"


def others(lab: Lab) -> str:
    """An edited file and new rows are refused. The variable lets a pair through."""
    usual = lab.usual()
    found = [
        refused(lab, _at_decode(usual, variants.copy(usual.model, lab.scratch(), variants.UNLIKE)), "rms_norm_eps"),
        refused(lab, _at_decode(usual, variants.copy(usual.model, lab.scratch(), rows=[7, 8])), "the second sample of the weights"),
    ]
    ignored = replace(_at_decode(usual, None, *_override({"ignored": 1})), environment=dict([variants.REMEDY.split("=")]))
    found.append(ask_all(lab, lab.pair(ignored), usual.model))
    return "; ".join(found)


def adapters(lab: Lab) -> str:
    """Servers that apply adapters to unlike modules are refused. The order of the modules does not matter."""
    flags = "--enable-lora", "--lora-backend", "torch_native", "--max-lora-rank", "8", "--lora-target-modules"
    usual, variables = lab.usual(), lab.patched() | {"ENGINES_ADAPTERS": "1"}
    both = replace(usual, prefill=replace(usual.prefill, options=(*flags, "o_proj", "down_proj")), environment=variables)
    refusal = refused(lab, _at_decode(both, None, *flags, "down_proj"), "--lora-target-modules")
    return f"{refusal}; {ask_all(lab, lab.pair(_at_decode(both, None, *flags, 'down_proj', 'o_proj')), usual.model)}"


def text_only(lab: Lab) -> str:
    """A server that drops Qwen3-VL's encoder serves text with one that has it, in either role. An image fails."""
    model = routed_models.qwen3(lab.scratch() / "vision").folder
    seeing = replace(media.ROLE, options=(*media.ROLE.options, "--context-length", "1024"))
    lacking = replace(seeing, options=seeing.options + _override({"language_model_only": True}))
    for prefill, decode in (seeing, lacking), (lacking, seeing):
        servers = lab.pair(Deployment(model, prefill, decode, environment=lab.patched()))
        served = ask_all(lab, servers, model)
        for text in vision.TEXT, vision.expanded(model, 1):
            _, answer = servers.send(media.with_image(servers, vision.inline(1)) | {"text": text})
            assert answer.status == HTTPStatus.BAD_REQUEST, f"an image in {text}: {answer}"
    return f"in both directions, {served}"


def refused(lab: Lab, deployment: Deployment, setting: str) -> str:
    """Raises unless a request fails at both servers with the setting and the remedy."""
    for answer in lab.pair(deployment).ask(lab.prompts(seed=1, lengths=[5])[0]):
        assert answer.tokens is None and setting in str(answer.content) and variants.REMEDY in str(answer.content), str(answer)
    return f"{setting} is refused"


def _at_decode(deployment: Deployment, model: Path | None, *options: str) -> Deployment:
    return replace(deployment, decode=replace(deployment.decode, options=options), decode_model=model)


def _override(settings: object) -> tuple[str, str]:
    return "--json-model-override-args", json.dumps(settings)
