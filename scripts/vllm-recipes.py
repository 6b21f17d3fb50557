#!/usr/bin/env python3
"""Lists what the recipes in vLLM's source disaggregate and KVFerry's tests lack, and the presets that `kvferry check` refuses.

The site that builds a preset's commands is not part of vLLM's source. This script joins the same flags more simply, so read a
preset before you trust its verdict. It needs PyYAML.

Exit codes: 0 if it lists nothing; 1 if it lists something; 2 on an error.
"""

from __future__ import annotations

import argparse
import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

sys.path.append(str(Path(__file__).parent.parent / "tests"))
from engines.vllm.deployed.architectures import RECIPES

STRATEGY = "pd_cluster"
TRANSFER = "--kv-transfer-config"
ROLES = {"prefill": "kv_producer", "decode": "kv_consumer"}


def disaggregates(recipe: dict[str, Any]) -> bool:
    """Reports whether a recipe offers prefill and decode servers."""
    return STRATEGY in [*recipe.get("compatible_strategies", []), *recipe.get("strategy_hardware", {})] or any(loads(recipe))


def loads(recipe: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any], dict[str, Any]]]:
    """Yields the name of each preset for prefill and decode, the preset, and each of its loads."""
    for name, preset in (recipe.get("presets") or {}).items():
        if preset.get("strategy") == STRATEGY:
            yield from ((name, preset, point | {"name": load}) for load, point in (preset.get("points") or {"": {}}).items())


def command(recipe: dict[str, Any], preset: dict[str, Any], point: dict[str, Any], role: str) -> str:
    """Returns the variables and the flags of one server, with KVFerry in place of the preset's connector."""
    card, select = preset["hardware"], preset.get("select", {})
    kinds = ["default", *(["amd"] if card.startswith("mi") else ["nvidia", "hopper" if card.startswith("h") else "blackwell"]), card]
    chosen = dict.fromkeys(recipe.get("opt_in_features") or [], False) | select.get("features", {})
    features = [
        one.get("modes", {}).get(one.get("default_mode"), one) for name, one in recipe.get("features", {}).items() if chosen.get(name, True)
    ]
    strategy = recipe.get("strategy_overrides", {}).get(STRATEGY, {})
    general = [recipe["model"], recipe, *features, strategy, strategy.get(role, {})]
    parts = [part for one in general for part in (one, *(one.get("hardware_overrides", {}).get(kind, {}) for kind in kinds))]
    parts += [part for one in (preset, point) for part in (one, one.get("roles", {}).get(role) or {})]
    variables, flags, split = {}, {}, {"parallelism": "tp", "nodes": 1, "pp": 1}
    for part in parts:
        _apply(part, variables, flags)
        if "parallelism" in part:
            split.pop("tp", None)
        for key in part.keys() & {"parallelism", "nodes", "tp", "pp"}:
            by_card = part[key] if isinstance(part[key], dict) else {"default": part[key]}
            split.update((key, by_card[kind]) for kind in kinds if kind in by_card)
    ranks = 1 if split["parallelism"] == "dep" else split["nodes"] * (4 if card.startswith("gb") else 8) // split["pp"]
    name = "NixlConnector" if select.get("pd_router") == "dynamo" else "KVFerryConnector"
    flags = {"--tensor-parallel-size": [str(split.get("tp", ranks))], "--pipeline-parallel-size": [str(split["pp"])]} | flags
    given = json.loads(flags.get(TRANSFER, ["{}"])[0])  # a preset has its changes under the name of each connector
    theirs = given.get("NixlConnector") or given.get("MooncakeConnector") or {}
    ours = {"kv_connector": name, "kv_connector_module_path": "kvferry.vllm"}
    flags[TRANSFER] = [json.dumps({"kv_role": ROLES[role]} | {key: value for key, value in theirs.items() if value is not None} | ours)]
    words = [word for flag, values in flags.items() for word in (flag, *values)]
    return shlex.join([*(f"{key}={value}" for key, value in variables.items() if key.startswith("VLLM_")), *words])


def _apply(part: dict[str, Any], variables: dict[str, Any], flags: dict[str, list[str]]) -> None:
    """Adds the variables and the flags of one part of a recipe to those of the earlier parts."""
    for key in ("base_env", "extra_env", "env"):
        variables |= part.get(key) or {}
    for flag in part.get("remove_args", []):
        flags.pop(flag, None)
    values: list[str] = []
    for word in (str(word) for key in ("base_args", "extra_args", "vllm_args", "args") for word in part.get(key) or []):
        if word.startswith("--"):
            flag, *values = word.split("=", 1)
            flags[flag] = values
        else:
            values.append(word)
    for flag, changes in part.get("json_args", {}).items():
        merged = json.loads(flags.get(flag, ["{}"])[0]) | changes
        flags[flag] = [json.dumps({key: value for key, value in merged.items() if value is not None})]


def objection(program: str, model: str, card: str, commands: dict[str, str]) -> str:
    """Returns why `kvferry check` refuses two servers or cannot judge them, or ""."""
    sides = [word for role, line in commands.items() for word in (f"--{role}-flags={line}", f"--{role}-gpu={card}")]
    done = subprocess.run(
        [program, "check", "-o", "json", "--engine=vllm", f"--model={model}", *sides], check=False, capture_output=True, text=True
    )
    if done.returncode not in (0, 2):
        return f"cannot be judged: {done.stderr.strip().partition(', want one of')[0]}"
    return "; ".join(reason["text"] for reason in json.loads(done.stdout)["reasons"])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("source", type=Path, help="the folder of vLLM's source, as its source distribution unpacks")
    parser.add_argument("--kvferry", default="kvferry", help="the program; by default the one on PATH")
    arguments = parser.parse_args()
    paths = sorted(arguments.source.glob("recipes/models/*/*.yaml"))
    if not paths:
        parser.error(f"source: got {arguments.source}, want a folder of vLLM's source that has recipes/models/*/*.yaml")
    if not shutil.which(arguments.kvferry):
        parser.error(f"--kvferry: got {arguments.kvferry}, want the path of the program")
    tested, lacking, presets, refused = " ".join(RECIPES.values()).split(), 0, set(), set()
    for path in paths:
        text = path.read_text()
        recipe = yaml.safe_load(text)
        if disaggregates(recipe) and path.stem not in tested:
            lacking += 1
            named = sorted(set(re.findall(r"\w+For(?:CausalLM|ConditionalGeneration)", text)))
            print(f"no test model: {path.stem}: {', '.join(named) or 'its recipe names no architecture'}")
        for name, preset, point in loads(recipe):
            presets.add((path, name))
            commands = {role: command(recipe, preset, point, role) for role in ROLES}
            if reason := objection(arguments.kvferry, path.stem, preset["hardware"], commands):
                refused.add((path, name))
                print(f"preset {path.stem}/{name}{point['name'] and ' at '}{point['name']}: {reason}")
    print(f"recipes without a test model: {lacking}; presets that check accepts at each load: {len(presets - refused)} of {len(presets)}")
    return int(bool(lacking or refused))


if __name__ == "__main__":
    sys.exit(main())
