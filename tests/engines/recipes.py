"""Reads public deployments, and holds what the plug-ins make of them against `kvferry check`."""

from __future__ import annotations

import csv
import json
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

FILE = Path(__file__).parents[1] / "testdata" / "recipes.csv"
# The card that stands for the column "hardware" is the first of these that the column names.
CARDS = {
    "MI355X": "mi355x",
    "AMD": "mi300x",
    "GB300": "gb300",
    "GB200": "gb200",
    "B200": "b200",
    "H200": "h200",
    "A100": "a100",
    "": "h100",
}


@dataclass(frozen=True)
class Recipe:
    """A prefill and a decode server, as people start them."""

    id: str
    engine: str  # "sglang" or "vllm"
    model: str  # as `kvferry check` takes it
    prefill: str  # the server's flags
    decode: str
    gpus: tuple[str, str] = ("h100", "h100")  # of prefill and of decode
    refused: str = ""  # words that the refusal must contain; "": the cache must move
    unchecked: str = ""  # words with which `kvferry check` must list the refusal under "Not checked", if it gives no reason


def read(engine: str) -> list[Recipe]:
    """Returns the public deployments of an engine."""
    with FILE.open(newline="") as file:
        rows = [row for row in csv.DictReader(file) if row["engine"].lower() == engine]
    cards = [next(card for name, card in CARDS.items() if name in row["hardware"]) for row in rows]
    return [
        Recipe(row["id"], engine, row["model"], row["prefill_flags"], row["decode_flags"], (card, card))
        for row, card in zip(rows, cards, strict=True)
    ]


def disagreement(program: Path | str, recipe: Recipe, refusal: str, config: Path | str = "") -> str:
    """Returns what is wrong with a plug-in's verdict or with that of `kvferry check`, or "".

    refusal: why a server did not start or the two did not pair; "": the cache moved.
    config: the test model's config.json or its folder, which `kvferry check` gets in place of the model's name.
    """
    if bool(refusal) != bool(recipe.refused) or recipe.refused not in refusal:
        return f"{recipe.id}: got {refusal or 'no refusal'}, want {f'a refusal with {recipe.refused!r}' if recipe.refused else 'none'}"
    flags = {"engine": recipe.engine, "model": config or recipe.model, "prefill-flags": recipe.prefill, "decode-flags": recipe.decode}
    flags |= dict(zip(("prefill-gpu", "decode-gpu"), recipe.gpus, strict=True))
    command = [str(program), "check", "-o", "json", *(f"--{name}={value}" for name, value in flags.items())]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode not in (0, 2):
        return f"{recipe.id}: kvferry check failed: {done.stderr.strip()}"
    verdict = json.loads(done.stdout)
    reasons, unchecked = [reason["text"] for reason in verdict["reasons"]], verdict.get("unchecked", [])
    left_open = bool(recipe.unchecked) and any(recipe.unchecked in text for text in unchecked)
    agrees = bool(reasons) == bool(refusal) or (left_open and not reasons)
    said = reasons or f"that they work together, and has not checked {unchecked}"
    return "" if agrees else f"{recipe.id}: kvferry check says {said}, the plug-in {refusal or 'moves the cache'}"


def summary(public: Sequence[Recipe], own: Sequence[Recipe]) -> str:
    """Returns the last line of a test in which all of these had the right verdict."""
    refused = sum(bool(recipe.refused) for recipe in own)
    others = f"of other cases {len(own) - refused} move and {refused} are refused"
    return f"{len(public)} public deployments move their caches; {others}; kvferry check agrees with all"
