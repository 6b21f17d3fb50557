"""Tests scripts/vllm-recipes.py with made-up recipes."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from ...lab import ROOT, Workplace
from . import architectures, models


def lists(lab: Workplace) -> str:
    """The script lists a new architecture and a refused load, and nothing else. It refuses a folder without recipes."""
    assert not (unknown := architectures.RECIPES.keys() - models.MODELS.keys()), f"models.py lacks {unknown}"
    source = lab.scratch()
    done = _run(lab, source)
    assert done.returncode == 2 and "want a folder of vLLM's source" in done.stderr, f"a folder without recipes: got {done}"
    fp8 = {"roles": {"decode": {"args": ["--kv-cache-dtype", "fp8"]}}}
    preset = {"strategy": "pd_cluster", "hardware": "h200", "points": {"alike": {}, "unlike": fp8}}
    recipes = {
        "DeepSeek-R1": {"presets": {"pd": preset, "alone": {"strategy": "single_node_tp"}}},
        "DeepSeek-V9": {"compatible_strategies": ["pd_cluster"], "guide": "It is a DeepseekV9ForCausalLM."},
        "Small": {"compatible_strategies": ["single_node_tp"]},
    }
    folder = source / "recipes" / "models" / "maker"
    folder.mkdir(parents=True)
    for name, recipe in recipes.items():
        (folder / f"{name}.yaml").write_text(json.dumps({"model": {}} | recipe))
    done = _run(lab, source)
    got = [line.partition(":")[0] for line in done.stdout.splitlines()]
    want = ["preset DeepSeek-R1/pd at unlike", "no test model", "recipes without a test model"]
    assert (done.returncode, got) == (1, want) and "DeepSeek-V9: DeepseekV9ForCausalLM" in done.stdout, f"got {done}, want {want}"
    return done.stdout.splitlines()[-1]


def _run(lab: Workplace, source: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(ROOT / "scripts" / "vllm-recipes.py"), str(source), "--kvferry", str(lab.program_path)]
    return subprocess.run(command, check=False, capture_output=True, text=True)
