"""Tests a model that runs its layers twice, and so has more layers of cache than `num_hidden_layers`."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from safetensors.torch import load_file, save_file

from .. import models
from ..lab import wrong
from .lab import Lab
from .servers import Deployment
from .traffic import check_arrived

LAYERS, LOOPS = 2, 2


def served(lab: Lab) -> str:
    """A Nanbeige's answers are those of a Llama that has a copy of the layers for each loop."""
    model, unrolled = _write(lab.scratch())
    servers, asked = lab.pair(Deployment(model)), models.prompts(seed=1)
    answers = [servers.ask(prompt)[1] for prompt in asked]
    assert not (errors := wrong(lab.oracle(unrolled), asked, answers)), "\n".join(errors)
    for answer in answers:
        check_arrived(servers.decode, answer.content["meta_info"]["id"])
    return f"{len(asked)} of {len(asked)} answers are right, each from a cache of {LAYERS * LOOPS} layers that arrived"


def _write(parent: Path) -> tuple[Path, Path]:
    """Writes the looped model and the Llama, and returns their folders."""
    looped, unrolled = parent / "looped", parent / "unrolled"
    models.make(models.Shape(LAYERS, heads=8, key_value_heads=4, spread=0.5), looped)
    shutil.copytree(looped, unrolled)
    config, weights = json.loads((looped / "config.json").read_text()), load_file(looped / "model.safetensors")
    nanbeige = {"model_type": "nanbeige", "architectures": ["NanbeigeForCausalLM"], "num_loops": LOOPS, "skip_loop_final_norm": True}
    (looped / "config.json").write_text(json.dumps(config | nanbeige))
    (unrolled / "config.json").write_text(json.dumps(config | {"num_hidden_layers": LAYERS * LOOPS}))
    for layer in range(LAYERS, LAYERS * LOOPS):
        first, copy = f"layers.{layer % LAYERS}.", f"layers.{layer}."
        weights |= {name.replace(first, copy): weight.clone() for name, weight in weights.items() if first in name}
    save_file(weights, unrolled / "model.safetensors", {"format": "pt"})
    return looped, unrolled
