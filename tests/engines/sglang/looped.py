"""Tests a model that runs its layers twice, and so has more layers of cache than `num_hidden_layers`."""

from __future__ import annotations

import json
from pathlib import Path

from .. import models
from .lab import Lab
from .servers import Deployment, alone
from .traffic import check_arrived

LAYERS, LOOPS = 2, 2


def served(lab: Lab) -> str:
    """A pair gives a Nanbeige's prompts the answers of one server alone."""
    deployment, asked = Deployment(_write(lab.scratch() / "looped")), models.prompts(seed=1)
    servers = lab.pair(deployment)
    answers = [servers.ask(prompt)[1] for prompt in asked]
    with alone(deployment, lab.environment(), lab.scratch()) as server:
        wanted = [server.generate({"input_ids": prompt, "sampling_params": deployment.sampling}).tokens for prompt in asked]
    got = [answer.tokens for answer in answers]
    assert all(wanted) and got == wanted, f"got {got}, want {wanted}"
    for answer in answers:
        check_arrived(servers.decode, answer.content["meta_info"]["id"])
    return f"{len(asked)} answers are those of one server alone, each from a cache of {LAYERS * LOOPS} layers that arrived"


def _write(folder: Path) -> Path:
    """Writes the model, whose weights have the names of a Llama's, and returns its folder."""
    models.make(models.Shape(LAYERS, heads=8, key_value_heads=4, spread=0.5), folder)
    nanbeige = {"model_type": "nanbeige", "architectures": ["NanbeigeForCausalLM"], "num_loops": LOOPS}
    (folder / "config.json").write_text(json.dumps(json.loads((folder / "config.json").read_text()) | nanbeige))
    return folder
